package api

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// silence finds clusters that are silent, and the own cluster if nobody publishes it.
func (f *findings) silence() {
	published := false
	for _, c := range f.Clusters {
		if c.Name == f.Cluster {
			published = f.Leading || f.Silent(&c) < locality.SilentAfter
			continue
		}
		silent := f.state.Silent(c.Name)
		if silent < locality.SilentAfter {
			continue
		}
		text, remedy := "", "are its watchers running, and is TCP port 7946 open between the clusters? If it is gone for good: `isthmus retire "+c.Name+" --context CONTEXT`"
		switch why := f.state.Refused[c.Name]; {
		case why != "":
			text = ", because this cluster refuses its watchers: " + why
			remedy = "give " + c.Name + " a new certificate: there, " + renew
			if strings.Contains(why, "clock") {
				remedy = "correct the clock of this machine, or of the one that issued the certificate"
			}
		case slices.ContainsFunc(f.Members, func(m Member) bool { return m.Cluster == c.Name }):
			remedy = "its watchers are connected and publish nothing: `isthmus status` says why in that cluster"
		}
		add := f.add
		if c.Drained { // probably while it is upgraded
			add = f.note
		}
		add(c.Name, remedy+". Its services are answered as they were last", "%s has been silent for %s%s", c.Name, silent.Truncate(time.Second), text)
	}
	if !published && f.Ready && f.Problem == "" {
		f.add(f.Cluster, "the logs of its watchers say why; on Kubernetes, the holder of the Lease isthmus-watcher publishes",
			"nobody publishes the services of %s", f.Cluster)
	}
}

// behind finds clusters that are heard from, and whose services can't be fetched.
func (f *findings) behind() {
	for _, cluster := range slices.Sorted(maps.Keys(f.state.Behind)) {
		why := f.state.Behind[cluster]
		if strings.Contains(why, part.ErrLayout.Error()) {
			f.add(cluster, "upgrade this cluster", "the services of %s are missing or out of date: they come in the form of a later version", cluster)
			continue
		}
		f.add(cluster, "let this cluster connect to that address. If it is not the right one, correct gossip.advertise in "+cluster,
			"the services of %s are missing or out of date, because its watchers are not reached (%s)", cluster, why)
	}
}

// absentFor is how long a cluster may take to publish when it has joined, and its watchers to end when it has left.
const absentFor = time.Minute

// absent finds clusters that have published nothing.
func (f *findings) absent() {
	for _, cluster := range slices.Sorted(maps.Keys(f.state.Absent)) {
		if f.state.Behind[cluster] != "" {
			continue
		}
		add := f.add
		if time.Since(f.state.Absent[cluster]) < absentFor {
			add = f.note
		}
		add(cluster, "if this lasts longer than a minute, `isthmus status` in "+cluster+" says why",
			"watchers of %s are connected, but have published nothing yet", cluster)
	}
}

// seeds finds addresses in gossip.join that lead to no watcher. They hurt if a cluster may be missing because of them.
func (f *findings) seeds() {
	for _, seed := range slices.Sorted(maps.Keys(f.state.Unreached)) {
		why, cluster := f.state.Unreached[seed], f.state.SeedOf(seed)
		gone := "if this address is gone for good, repeat `isthmus connect` if it installed this cluster, or correct gossip.join in watcher.yaml"
		switch {
		case strings.Contains(why, "certificate"):
			f.add(f.Cluster, "both clusters need valid certificates of one root: repeat `isthmus connect` if it installed them, or issue new ones with `isthmus pki issue`",
				"seed %s is not reached (%s)", seed, why)
		case cluster != "" && !slices.ContainsFunc(f.Clusters, func(c Cluster) bool { return c.Name == cluster && f.state.Silent(cluster) >= locality.SilentAfter }):
			// It is reached elsewhere, or has left.
			f.note(f.Cluster, gone, "seed %s is not reached (%s), which led to %s", seed, why, cluster)
		default:
			f.add(f.Cluster, gone+". If its whole cluster is: `isthmus retire NAME --context CONTEXT`. If it should be there, open its TCP port for this cluster",
				"seed %s is not reached (%s)", seed, why)
		}
	}
}

// versions finds clusters that are too old for what this one may publish after its next upgrade.
func (f *findings) versions() {
	records := *f.state.Table.Records()
	if own := discovery.FindCluster(records, f.Cluster); own == nil || !own.Knows(discovery.Tolerant) {
		return
	}
	for _, c := range records {
		if !c.Knows(discovery.Tolerant) {
			f.note(c.Name, "upgrade it before you use new features elsewhere: it may refuse all changes of a cluster that uses them", "%s runs an older version", c.Name)
		}
	}
}

// drained finds clusters that are drained, and the services that have no other cluster then.
func (f *findings) drained() {
	for _, c := range f.Clusters {
		if c.Drained {
			f.note(c.Name, "`isthmus undrain "+c.Name+"` brings them back", "%s is drained: its clients are sent to other clusters that can serve", c.Name)
		}
	}
	if !slices.ContainsFunc(f.Clusters, func(c Cluster) bool { return c.Drained }) {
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
		if drained && !other {
			namespace, name := e.Key.Split()
			alone = append(alone, namespace+"/"+name)
		}
		return true
	})
	if len(alone) > 0 {
		slices.Sort(alone)
		f.note(f.Cluster, "they fail if these clusters are stopped. Start them elsewhere first", "services that run only in drained clusters keep their clients: %s", some(alone))
	}
}
