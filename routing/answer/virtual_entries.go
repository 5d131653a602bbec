package answer

import (
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/routing/locality"
)

// Each virtual IP has a key, which says what it stands for:
//
//	NAME.NAMESPACE               a service
//	CLUSTER.NAME.NAMESPACE       a service in one cluster, with import.perCluster
//	-.NAME.NAMESPACE             a service in all clusters, including the local one, as for a routed Service
//	HOST.CLUSTER.NAME.NAMESPACE  a member of a headless service
//
// The table's entry of the service is narrowed to that part, so that [Decider.Decide] can treat the part like a service
// of its own.

// MaxMemberKey is the longest key of a virtual IP. Agents and tunnels ignore longer ones.
const MaxMemberKey = 2*discovery.MaxLabel + 1

// AllClusters takes the place of a cluster in [ClusterKey] for a virtual IP that routes to all clusters, including the local one.
// No cluster can have this name.
const AllClusters = "-"

// ClusterKey returns the key of the virtual IP for a service in one cluster.
func ClusterKey(cluster string, service discovery.Key) discovery.Key {
	return discovery.Key(cluster + "." + string(service))
}

// MemberKey returns the key of one member's virtual IP.
func MemberKey(host, cluster string, service discovery.Key) discovery.Key {
	return discovery.Key(host + "." + cluster + "." + string(service))
}

// HostKey returns the key by which decisions about one member are made. member is the result of [MemberOf].
// Behind the tunnel, that is the key of the member's own virtual IP. Otherwise it is the service's key.
func HostKey(host, cluster string, member *discovery.Service) discovery.Key {
	if member.Tunnel {
		return MemberKey(host, cluster, member.Key())
	}
	return member.Key()
}

// SplitKey splits the key of any virtual IP. host and cluster are "" if it has none.
func SplitKey(key discovery.Key) (host, cluster string, service discovery.Key) {
	rest := string(key)
	labels := strings.Count(rest, ".") + 1
	if labels >= 4 { // HOST.CLUSTER.NAME.NAMESPACE
		host, rest, _ = strings.Cut(rest, ".")
	}
	if labels >= 3 { // CLUSTER.NAME.NAMESPACE
		cluster, rest, _ = strings.Cut(rest, ".")
	}
	return host, cluster, discovery.Key(rest)
}

// Behind returns the exports that the virtual IP of a key may route to, or nil. For a service's own key, it omits the
// local cluster, except with `virtualIPs: always` or balancing per request. The entry is stable while the service is
// unchanged, so decisions about it stay cached.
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
	case cluster == "" && d.current().virtualIPIncludesLocal(e):
		return e
	case cluster == "":
		return withoutLocal(viewer, e)
	case cluster == AllClusters:
		return e
	case host == "":
		return Clusters(e)[key]
	default:
		return behindMember(e, key, host, cluster)
	}
}

// behindMember returns the entry for the key of a member, or nil if the cluster does not export e as a headless service.
func behindMember(e *discovery.Entry, key discovery.Key, host, cluster string) *discovery.Entry {
	c := e.Candidate(cluster)
	if c == nil || c.Kind != discovery.KindHeadless {
		return nil
	}
	if member := Members(e)[key]; member != nil {
		return member
	}

	// The member has no endpoints until its Pod is back.
	gone := *c
	gone.Endpoints = nil
	gone.Counts = []discovery.ZoneCount{{}}
	return memberEntry(host, cluster, &gone)
}

// The keys under which an entry caches its parts: see [discovery.Entry.Memo].
type (
	withoutMemo  string // the name of the omitted cluster
	clustersMemo struct{}
	membersMemo  struct{}
)

// withoutLocal returns an entry without the export of the viewer's cluster. The result is cached in e.
func withoutLocal(viewer *discovery.Viewer, e *discovery.Entry) *discovery.Entry {
	if e.Candidate(viewer.Cluster) == nil {
		return e
	}

	remote, known := e.Memo(withoutMemo(viewer.Cluster)).(*discovery.Entry)
	if !known {
		isLocal := func(c discovery.Candidate) bool { return c.Cluster == viewer.Cluster }
		remote = &discovery.Entry{Key: e.Key, Candidates: slices.DeleteFunc(slices.Clone(e.Candidates), isLocal)}
		e.SetMemo(withoutMemo(viewer.Cluster), remote)
	}
	return remote
}

// Clusters returns the exports of a service that are reached through tunnels, each as a service of its own. The result
// is cached in the entry.
func Clusters(e *discovery.Entry) map[discovery.Key]*discovery.Entry {
	if all, known := e.Memo(clustersMemo{}).(map[discovery.Key]*discovery.Entry); known {
		return all
	}

	all := map[discovery.Key]*discovery.Entry{}
	for i, c := range e.Candidates {
		if key := ClusterKey(c.Cluster, e.Key); c.Service.AcceptsTunnel() {
			all[key] = &discovery.Entry{Key: key, Candidates: e.Candidates[i : i+1]}
		}
	}
	e.SetMemo(clustersMemo{}, all)
	return all
}

// ClusterEntry returns export i of a service as a service of its own, or nil unless it has its own virtual IP.
func (d *Decider) ClusterEntry(e *discovery.Entry, i int) *discovery.Entry {
	if c := e.Candidates[i]; c.Service.Tunnel {
		if key := ClusterKey(c.Cluster, e.Key); len(d.source.Gateways().VirtualIPs(key)) > 0 {
			return Clusters(e)[key]
		}
	}
	return nil
}

// Members returns the members of a headless service that are reached through tunnels, each as a service of its own.
// The result is cached in the entry.
func Members(e *discovery.Entry) map[discovery.Key]*discovery.Entry {
	hasMembers := func(c discovery.Candidate) bool {
		return c.Service.AcceptsTunnel() && c.Service.Kind == discovery.KindHeadless
	}
	if !slices.ContainsFunc(e.Candidates, hasMembers) {
		return nil
	}
	if all, known := e.Memo(membersMemo{}).(map[discovery.Key]*discovery.Entry); known {
		return all
	}

	all := map[discovery.Key]*discovery.Entry{}
	for _, c := range e.Candidates {
		if !hasMembers(c) {
			continue
		}
		for _, endpoint := range c.Service.Endpoints {
			host := endpoint.Hostname
			key := MemberKey(host, c.Cluster, e.Key)
			if host != "" && all[key] == nil {
				all[key] = memberEntry(host, c.Cluster, MemberOf(c.Service, host))
			}
		}
	}
	e.SetMemo(membersMemo{}, all)
	return all
}

func memberEntry(host, cluster string, member *discovery.Service) *discovery.Entry {
	return &discovery.Entry{
		Key:        MemberKey(host, cluster, member.Key()),
		Candidates: []discovery.Candidate{{Cluster: cluster, Service: member}},
	}
}

// MemberOf returns a copy of a headless service with only the endpoints of one host name, or nil if there are none. They
// are one member, such as a Pod of a StatefulSet, whose DNS name is HOST.CLUSTER.NAME.NAMESPACE.
func MemberOf(s *discovery.Service, host string) *discovery.Service {
	if s.Kind != discovery.KindHeadless {
		return nil
	}

	member := *s
	member.Endpoints = nil
	member.Counts = []discovery.ZoneCount{{}}
	for i := range s.Endpoints { // by index, to avoid copying thousands of endpoints
		e := &s.Endpoints[i]
		if e.Hostname != host {
			continue
		}

		member.Endpoints = append(member.Endpoints, *e)
		member.Counts[0].Total++
		if e.Ready {
			member.Counts[0].Ready++
			if e.NotServing {
				member.Counts[0].NotServing++
			}
		}
	}

	if len(member.Endpoints) == 0 {
		return nil
	}
	return &member
}

// KnowsMembers reports whether the record lists all ready endpoints, so that an unlisted host name does not exist. The
// records of very large services are truncated.
func KnowsMembers(s *discovery.Service) bool {
	if s.Kind != discovery.KindHeadless {
		return true // it has none
	}

	// Ready and Total also count the endpoints that are not listed.
	listed := s.Listed()
	return listed.Ready >= s.Ready() || listed.Total >= s.Total()
}

// ReachesMember reports whether clients can address a specific endpoint. A gateway balances across all ready
// endpoints.
func (r *Route) ReachesMember(s *discovery.Service) bool {
	return r.Reach != locality.ByGateway || s.Ready() <= 1
}

// addrToHostname turns an IP address into a DNS label.
var addrToHostname = strings.NewReplacer(".", "-", ":", "-")

// HostOf returns the host name that an endpoint has in MCS zones. Without one of its own it is the
// address, as in CoreDNS's kubernetes plugin (KEP-1645, specification, section 2.1).
func HostOf(e *discovery.Endpoint) string {
	if e.Hostname != "" {
		return e.Hostname
	}
	return addrToHostname.Replace(e.Addr.String())
}
