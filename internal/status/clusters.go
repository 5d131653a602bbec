package status

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// checkHeartbeats reports unreachable remote clusters, and a local cluster that no watcher publishes.
func (f *findings) checkHeartbeats() {
	published := false
	for _, c := range f.Clusters {
		if c.Name == f.Cluster {
			published = f.Leading || !liveness.IsSilent(f.Silent(&c))
			continue
		}
		age := f.state.Silent(c.Name)
		if !f.isUnreachable(c.Name) {
			continue
		}
		found := finding.New(finding.ClusterUnreachable, "%s has been unreachable for %s", c.Name, age.Truncate(time.Second))
		orRetire := ". To remove it permanently, run `isthmus retire " + c.Name + " --context CONTEXT`"
		remedy := "check that its watchers are running and that TCP port 7946 is open between the clusters" + orRetire
		refusal, refused := findAbout(withCode(f.state.Transport, finding.CertificateRefused), c.Name)
		dialing, dialFails := f.dialFailure(c.Name)
		isMember := slices.ContainsFunc(f.Members, func(m api.Member) bool { return m.Cluster == c.Name })
		seemsAlive := isMember && !f.state.failsAllChecks(c.Name)
		switch {
		case refused:
			found.Text, found.Cause, remedy = found.Text+", because "+refusal.Text, refusal, refusal.Remedy
		case dialing.Code == finding.HandshakeFailed: // its address may belong to another server by now
			found.Text += ", because " + dialing.Text
			found.Cause, remedy = dialing, dialing.Remedy+orRetire
		case seemsAlive && dialFails:
			found.Text, found.Cause, remedy = found.Text+", because "+dialing.Text, dialing, dialing.Remedy
		case seemsAlive:
			remedy = "its watchers are connected but publish nothing: check its API server, and run `isthmus status` in that cluster"
		case len(f.localRelays()) > 0: // its heartbeats come through them
			remedy = "run `isthmus status` there, and in this cluster's relay " + strings.Join(f.localRelays(), " or ")
		case len(c.Via) > 0:
			remedy = "run `isthmus status` there: it must reach " + strings.Join(c.Via, " or ") + orRetire
		}
		if c.Drained { // probably stopped for maintenance
			found.Severity = finding.Note
		}
		found.Subject.Cluster, found.Remedy = c.Name, remedy+". Serving its last known records"
		f.collect(found)
	}
	if !published && f.Ready && f.Problem == "" {
		f.add(finding.NoPublisher, f.Cluster, "check the watchers' logs; on Kubernetes, start with the holder of the Lease isthmus-watcher",
			"no watcher publishes the services of %s", f.Cluster)
	}
}

// dialFailure returns why no connection to a cluster's watchers exists. They can be members without one: a seed or a third cluster
// may list them.
func (f *findings) dialFailure(cluster string) (finding.Finding, bool) {
	if handshake, fails := findAbout(withCode(f.state.Transport, finding.HandshakeFailed), cluster); fails {
		return handshake, true
	}
	return findAbout(withCode(f.state.Transport, finding.ClusterUnreachable), cluster)
}

// checkRemoteAPIServers reports the remote clusters that cannot do so themselves: commands reach a watcher through its API server.
func (f *findings) checkRemoteAPIServers() {
	for _, c := range f.Clusters {
		if c.Name == f.Cluster || f.state.APIDownFor == nil || f.isUnreachable(c.Name) {
			continue
		}
		if down := f.state.APIDownFor(c.Name); down > 0 {
			add := f.add
			if c.Drained { // probably under maintenance
				add = f.note
			}
			add(finding.RemoteAPIServerUnreachable, c.Name,
				"repair its control plane. Until then, only connections through a tunnel leave its failed Pods",
				"the API server of %s has been unreachable for %s, so its records may be outdated", c.Name, down)
		}
	}
}

func (f *findings) isUnreachable(cluster string) bool {
	return liveness.IsUnreachable(f.state.Silent(cluster), func() bool { return f.state.failsAllChecks(cluster) })
}

// findAbout returns the first finding about a cluster.
func findAbout(all []finding.Finding, cluster string) (finding.Finding, bool) {
	if i := slices.IndexFunc(all, func(f finding.Finding) bool { return f.Subject.Cluster == cluster }); i >= 0 {
		return all[i], true
	}
	return finding.Finding{}, false
}

// absentGracePeriod is how long a cluster may take to publish after joining, or its watchers to stop after it has left.
const absentGracePeriod = time.Minute

// checkAbsentClusters reports connected clusters that have published nothing.
func (f *findings) checkAbsentClusters() {
	for _, cluster := range slices.Sorted(maps.Keys(f.state.Absent)) {
		if _, behind := findAbout(withCode(f.state.Replica, finding.SyncFailed), cluster); behind {
			continue
		}
		add := f.add
		if time.Since(f.state.Absent[cluster]) < absentGracePeriod {
			add = f.note
		}
		if dialing, fails := f.dialFailure(cluster); fails {
			add(finding.ClusterAbsent, cluster, dialing.Remedy, "the services of %s are missing, because %s", cluster, dialing.Text)
			continue
		}
		add(finding.ClusterAbsent, cluster, "if this lasts longer than a minute, run `isthmus status` in "+cluster,
			"watchers of %s are connected, but have published nothing yet", cluster)
	}
}

// checkSeeds reports unreachable addresses in gossip.join. They are a problem only if a cluster may be missing because of them.
func (f *findings) checkSeeds() {
	const gone = "if this address is obsolete, run `isthmus connect` again if it installed this cluster, or correct gossip.join in watcher.yaml"
	for _, seed := range f.state.Seeds {
		switch cluster := seed.Subject.Cluster; {
		case errors.Is(seed.Cause, trust.ErrRevoked): // the refusal is intended, and new certificates would readmit the cluster
			seed.Severity = finding.Note
			seed.Remedy = "while you distrust its cluster, remove the address from gossip.join in watcher.yaml, and issue that cluster no new certificates"
		case finding.CodeOf(seed.Cause) == finding.CertificateRefused:
			seed.Remedy = trust.HandshakeRemedy(seed.Cause)
		case cluster != "" && !slices.ContainsFunc(f.Clusters, func(c api.Cluster) bool { return c.Name == cluster && f.isUnreachable(cluster) }):
			// The cluster is reachable at another address, or has left.
			seed.Severity, seed.Remedy = finding.Note, gone
			seed.Text += ", it belonged to " + cluster
		case finding.CodeOf(seed.Cause) == finding.HandshakeFailed:
			seed.Remedy = trust.HandshakeRemedy(seed.Cause) + ". Or, " + gone
		default:
			seed.Remedy = gone + ". If its cluster no longer exists, run `isthmus retire NAME --context CONTEXT`. Otherwise open its TCP port to this cluster"
		}
		f.seedClusters[seed.Subject.Object] = seed.Subject.Cluster
		seed.Subject.Cluster = f.Cluster // its configuration has the seed
		f.collect(seed)
	}
}
