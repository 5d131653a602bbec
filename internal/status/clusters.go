package status

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// checkHeartbeats reports unreachable remote clusters, and a local cluster that no watcher publishes.
func (f *findings) checkHeartbeats() {
	published := false
	for _, c := range f.Clusters {
		if c.Name == f.Cluster {
			published = f.Leading || f.Silent(&c) < locality.SilentAfter
			continue
		}
		age := f.state.Silent(c.Name)
		if age < locality.SilentAfter {
			continue
		}
		text, remedy := "", "check that its watchers are running and that TCP port 7946 is open between the clusters. To remove it permanently, run `isthmus retire "+c.Name+" --context CONTEXT`"
		switch why := f.state.Refused[c.Name]; {
		case why.Text != "":
			text = ", because this cluster refuses its watchers: " + why.Text
			remedy = "renew the certificate of " + c.Name + ": " + remedyRenew
			if why.Cause == CauseClock {
				remedy = "correct the clock of this machine, or of the one that issued the certificate"
			}
		case slices.ContainsFunc(f.Members, func(m api.Member) bool { return m.Cluster == c.Name }):
			remedy = "its watchers are connected but publish nothing: run `isthmus status` in that cluster"
		case len(c.Via) > 0:
			remedy = "run `isthmus status` there: it must reach " + strings.Join(c.Via, " or ") + ". To remove it permanently, run `isthmus retire " + c.Name + " --context CONTEXT`"
		}
		add := f.add
		if c.Drained { // probably stopped for maintenance
			add = f.note
		}
		add(c.Name, remedy+". Serving its last known records", "%s has been unreachable for %s%s", c.Name, age.Truncate(time.Second), text)
	}
	if !published && f.Ready && f.Problem == "" {
		f.add(f.Cluster, "check the watchers' logs; on Kubernetes, start with the holder of the Lease isthmus-watcher",
			"no watcher publishes the services of %s", f.Cluster)
	}
}

// checkSync reports clusters that send heartbeats but whose services cannot be fetched.
func (f *findings) checkSync() {
	for _, cluster := range slices.Sorted(maps.Keys(f.state.Behind)) {
		why := f.state.Behind[cluster]
		if why.Cause == CauseNewerFormat {
			f.add(cluster, "upgrade this cluster", "the services of %s are missing or out of date: they use the format of a newer version", cluster)
			continue
		}
		f.add(cluster, "allow connections from this cluster to that address. If it is wrong, correct gossip.advertise in "+cluster,
			"the services of %s are missing or out of date, because its watchers are unreachable (%s)", cluster, why.Text)
	}
}

// absentGracePeriod is how long a cluster may take to publish after joining, or its watchers to stop after it has left.
const absentGracePeriod = time.Minute

// checkAbsentClusters reports connected clusters that have published nothing.
func (f *findings) checkAbsentClusters() {
	for _, cluster := range slices.Sorted(maps.Keys(f.state.Absent)) {
		if f.state.Behind[cluster].Text != "" {
			continue
		}
		add := f.add
		if time.Since(f.state.Absent[cluster]) < absentGracePeriod {
			add = f.note
		}
		add(cluster, "if this lasts longer than a minute, run `isthmus status` in "+cluster,
			"watchers of %s are connected, but have published nothing yet", cluster)
	}
}

// checkSeeds reports unreachable addresses in gossip.join. They are a problem only if a cluster may be missing because of them.
func (f *findings) checkSeeds() {
	for _, seed := range slices.Sorted(maps.Keys(f.state.Unreached)) {
		reason, cluster := f.state.Unreached[seed], f.state.SeedOf(seed)
		why := reason.Text
		gone := "if this address is obsolete, run `isthmus connect` again if it installed this cluster, or correct gossip.join in watcher.yaml"
		switch {
		case reason.Cause == CauseCertificate:
			f.add(f.Cluster, "both clusters need valid certificates from the same CA: run `isthmus connect` again if it installed them, or issue new ones with `isthmus pki issue`",
				"seed %s is unreachable (%s)", seed, why)
		case cluster != "" && !slices.ContainsFunc(f.Clusters, func(c api.Cluster) bool { return c.Name == cluster && f.state.Silent(cluster) >= locality.SilentAfter }):
			// The cluster is reachable at another address, or has left.
			f.note(f.Cluster, gone, "seed %s is unreachable (%s), it belonged to %s", seed, why, cluster)
		default:
			f.add(f.Cluster, gone+". If its cluster no longer exists, run `isthmus retire NAME --context CONTEXT`. Otherwise open its TCP port to this cluster",
				"seed %s is unreachable (%s)", seed, why)
		}
	}
}

// checkVersions reports clusters that are too old for what this one may publish after its next upgrade.
func (f *findings) checkVersions() {
	records := *f.state.Table.Records()
	if local := discovery.FindCluster(records, f.Cluster); local == nil || !local.Knows(discovery.Tolerant) {
		return
	}
	for _, c := range records {
		if !c.Knows(discovery.Tolerant) {
			f.note(c.Name, "upgrade it before you use new features elsewhere: it may refuse all changes of a cluster that uses them", "%s runs an older version", c.Name)
		}
	}
}

// checkDrained reports drained clusters, and the services that run nowhere else.
func (f *findings) checkDrained() {
	for _, c := range f.Clusters {
		if c.Drained {
			f.note(c.Name, "to undo this, run `isthmus undrain "+c.Name+"`", "%s is drained: its traffic is routed to other clusters where possible", c.Name)
		}
	}
	if !slices.ContainsFunc(f.Clusters, func(c api.Cluster) bool { return c.Drained }) {
		return
	}
	records := *f.state.Table.Records()
	var alone []string
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		drained, other := false, false
		for _, c := range e.Candidates {
			if c.Service.Ready() > 0 {
				cluster := discovery.FindCluster(records, c.Cluster)
				away := c.Service.Drained || cluster != nil && cluster.Drained
				drained, other = drained || away, other || !away
			}
		}
		// Exports whose isthmus.dev/clients excludes the local cluster are not in its table, and may serve these clients.
		local := e.Candidate(f.Cluster)
		mayBeHidden := local != nil && !local.Policy("").IsVisibleTo(f.Cluster)
		if drained && !other && !mayBeHidden {
			namespace, name := e.Key.Split()
			alone = append(alone, namespace+"/"+name)
		}
		return true
	})
	if len(alone) > 0 {
		slices.Sort(alone)
		f.note(f.Cluster, "deploy them to another cluster before you stop these clusters", "services that run only in drained clusters still receive traffic: %s", joinFirst(alone))
	}
}
