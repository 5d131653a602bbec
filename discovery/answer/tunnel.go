package answer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// Some services are reachable only through the tunnel. Their names resolve to a virtual IP in the local cluster, which
// routes to the local tunnel; the tunnel picks a cluster for each connection. Each member of a headless service has
// its own virtual IP, with the key HOST.CLUSTER.NAME.NAMESPACE. With import.perCluster, so has each cluster of a service, with the
// key CLUSTER.NAME.NAMESPACE.

// MaxMemberKey is the longest key that agents of earlier releases accept. They reject all virtual IPs if one key is
// longer.
const MaxMemberKey = 2*discovery.MaxLabel + 1

// MemberKey returns the key of one member's virtual IP.
func MemberKey(host, cluster string, service discovery.Key) discovery.Key {
	return discovery.Key(host + "." + cluster + "." + string(service))
}

// ClusterKey returns the key of the virtual IP for a service in one cluster.
func ClusterKey(cluster string, service discovery.Key) discovery.Key {
	return discovery.Key(cluster + "." + string(service))
}

// AllClusters takes the place of a cluster in [ClusterKey] for a virtual IP that routes to all clusters, including the local one.
// No cluster can have this name.
const AllClusters = "-"

// SplitKey splits the key of any virtual IP. host and cluster are "" if it has none.
func SplitKey(key discovery.Key) (host, cluster string, service discovery.Key) {
	rest := string(key)
	for range min(strings.Count(rest, ".")-1, 2) {
		host = cluster
		cluster, rest, _ = strings.Cut(rest, ".")
	}
	return host, cluster, discovery.Key(rest)
}

// HostKey returns the key by which decisions about one endpoint are made. member is the service with nothing but that.
func HostKey(host, cluster string, member *discovery.Service) discovery.Key {
	if member.Tunnel {
		return MemberKey(host, cluster, member.Key())
	}
	return member.Key()
}

// Behind returns the clusters that the virtual IP of a key may route to, or nil. It omits the local
// cluster unless `virtualIPs: always` or `balance: request` is set. The entry is stable while the service is unchanged, so decisions about
// it stay cached.
func (d *Decider) Behind(key discovery.Key) *discovery.Entry {
	viewer := d.source.Viewer()
	if viewer == nil {
		return nil
	}
	host, cluster, service := SplitKey(key)
	e := d.source.Table.Lookup(service)
	switch {
	case e == nil:
		return nil
	case cluster == "" && d.current().includesLocal(e):
		return e
	case cluster == "":
		return withoutLocal(viewer, e)
	case cluster == AllClusters:
		return e
	case host == "":
		return Clusters(e)[key]
	}
	c := e.Candidate(cluster)
	if c == nil || c.Kind != discovery.KindHeadless {
		return nil
	}
	if member := Members(e)[key]; member != nil {
		return member
	}
	gone := *c // until its Pod is back
	gone.Endpoints, gone.Counts = nil, []discovery.ZoneCount{{}}
	return memberEntry(host, cluster, &gone)
}

func withoutLocal(viewer *discovery.Viewer, e *discovery.Entry) *discovery.Entry {
	if e.Candidate(viewer.Cluster) == nil {
		return e
	}
	type without string
	others, known := e.Memo(without(viewer.Cluster)).(*discovery.Entry)
	if !known {
		isOwn := func(c discovery.Candidate) bool { return c.Cluster == viewer.Cluster }
		others = &discovery.Entry{Key: e.Key, Candidates: slices.DeleteFunc(slices.Clone(e.Candidates), isOwn)}
		e.SetMemo(without(viewer.Cluster), others)
	}
	return others
}

// Clusters returns the exports of a service that are reached through tunnels, each as a service of its own. They are kept with
// the entry.
func Clusters(e *discovery.Entry) map[discovery.Key]*discovery.Entry {
	type clusters struct{}
	if all, known := e.Memo(clusters{}).(map[discovery.Key]*discovery.Entry); known {
		return all
	}
	all := map[discovery.Key]*discovery.Entry{}
	for i, c := range e.Candidates {
		if key := ClusterKey(c.Cluster, e.Key); c.Service.AcceptsTunnel() {
			all[key] = &discovery.Entry{Key: key, Candidates: e.Candidates[i : i+1]}
		}
	}
	e.SetMemo(clusters{}, all)
	return all
}

// ClusterEntry returns a service in its cluster i if that has a virtual IP of its own, or else nil.
func (d *Decider) ClusterEntry(e *discovery.Entry, i int) *discovery.Entry {
	if c := e.Candidates[i]; c.Service.Tunnel {
		if key := ClusterKey(c.Cluster, e.Key); len(d.source.Gateways().VirtualIPs(key)) > 0 {
			return Clusters(e)[key]
		}
	}
	return nil
}

// Members returns the members of a headless service that are reached through tunnels, each as a service of its own. They
// are kept with the entry.
func Members(e *discovery.Entry) map[discovery.Key]*discovery.Entry {
	behind := func(c discovery.Candidate) bool {
		return c.Service.AcceptsTunnel() && c.Service.Kind == discovery.KindHeadless
	}
	if !slices.ContainsFunc(e.Candidates, behind) {
		return nil
	}
	type members struct{}
	if all, known := e.Memo(members{}).(map[discovery.Key]*discovery.Entry); known {
		return all
	}
	all := map[discovery.Key]*discovery.Entry{}
	for _, c := range e.Candidates {
		if !behind(c) {
			continue
		}
		for _, o := range c.Service.Endpoints {
			if key := MemberKey(o.Hostname, c.Cluster, e.Key); o.Hostname != "" && all[key] == nil {
				all[key] = memberEntry(o.Hostname, c.Cluster, MemberOf(c.Service, o.Hostname))
			}
		}
	}
	e.SetMemo(members{}, all)
	return all
}

func memberEntry(host, cluster string, member *discovery.Service) *discovery.Entry {
	return &discovery.Entry{
		Key: MemberKey(host, cluster, member.Key()), Candidates: []discovery.Candidate{{Cluster: cluster, Service: member}},
	}
}

// noTunnelProblem explains why clients cannot use the tunnel, with the remedy. key identifies the missing virtual IP.
func (s *state) noTunnelProblem(viewer *discovery.Viewer, key discovery.Key) string {
	const needs = "reachable only through the tunnel, "
	switch {
	case viewer.Cluster == "":
		return needs + "which accepts only clients inside a cluster"
	case viewer.VirtualIPs == discovery.VirtualIPsNever:
		return needs + "and clients need a virtual IP for that: remove `import.virtualIPs: never` from watcher.yaml"
	case len(s.paths.Local().Tunnel) == 0:
		return needs + "and no virtual IP of " + viewer.Cluster + " routes to it: if there is no tunnel in " + viewer.Cluster + ", " +
			finding.RemedyTunnel
	case len(key) > MaxMemberKey:
		return needs + fmt.Sprintf("and a virtual IP needs a shorter name: HOST.CLUSTER.NAME.NAMESPACE may have %d characters", MaxMemberKey)
	}
	return needs + "and it has no virtual IP in " + viewer.Cluster + " yet: if this persists, raise import.maxVirtualIPs in watcher.yaml"
}
