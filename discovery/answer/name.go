package answer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// target is what a name refers to: a service, a service in one cluster, or one endpoint there.
type target struct {
	entry   *discovery.Entry // of one cluster if the name has a cluster
	cluster string
	host    string             // of an endpoint
	service *discovery.Service // the whole service of that endpoint
	shared  bool               // its virtual IP also routes to other clusters
}

// PlainName returns the DNS name in a form that Isthmus prints: NAMESPACE/NAME, a name with a port, or a URL.
func PlainName(name string) string {
	name = strings.ToLower(strings.TrimSpace(name))
	if _, rest, isURL := strings.Cut(name, "://"); isURL {
		name, _, _ = strings.Cut(rest, "/")
	}
	name, _, _ = strings.Cut(name, ":")
	if namespace, service, ok := strings.Cut(name, "/"); ok {
		return service + "." + namespace
	}
	return strings.TrimSuffix(name, ".")
}

// resolveName resolves a name in any zone, with any prefix that the DNS plugin accepts: `_why`, a port, a topology
// zone, a cluster, or an endpoint's host name.
func (d *Decider) resolveName(name string) (*target, error) {
	plain := PlainName(name)
	if i := strings.LastIndex("."+plain, "._"); i >= 0 {
		_, plain, _ = strings.Cut(plain[i:], ".")
	}
	labels := strings.SplitN(plain, ".", 6)
	if len(labels) == 1 {
		return nil, detailedError{ErrQuestion, fmt.Sprintf("name %.255q: want NAME.NAMESPACE, with or without a zone, or an alias", name)}
	}
	if len(plain) <= maxName {
		for before := min(2, len(labels)-2); before >= 0; before-- {
			rest := labels[before:]
			e := d.source.Table.Lookup(discovery.MakeKey(rest[1], rest[0]))
			if e != nil && before == 0 {
				return &target{entry: e}, nil
			}
			if e != nil && discovery.FindCluster(*d.source.Table.Records(), labels[before-1]) != nil {
				return d.resolveInCluster(name, e, labels[:before], len(rest) > 2 && rest[2] == "svc")
			}
		}
		if e := d.source.Table.Alias(plain); e != nil {
			return &target{entry: e}, nil
		}
	}
	if labels[1] == "gateway" && discovery.FindCluster(*d.source.Table.Records(), labels[0]) != nil {
		return nil, detailedError{ErrUnknownService, fmt.Sprintf("%.255q is the name of %s's gateways, not a service: run `isthmus gateways`", name, labels[0])}
	}
	for n := 1; n <= min(2, len(labels)-2) && len(plain) <= maxName; n++ {
		if e := d.source.Table.Lookup(discovery.MakeKey(labels[n+1], labels[n])); e != nil {
			return nil, detailedError{ErrUnknownService, fmt.Sprintf("%.255q: %s", name, invalidPrefixText(e, labels[:n], labels[n:]))}
		}
	}
	if near := d.suggestService(labels[1], labels[0]); near != "" {
		return nil, fmt.Errorf("service %.255q: %w, did you mean %q?", name, ErrUnknownService, near)
	}
	return nil, fmt.Errorf("service %.255q: %w; annotate the Service with isthmus.dev/export=true in its cluster, or check whether import in watcher.yaml or the annotation isthmus.dev/clients excludes the local cluster",
		name, ErrUnknownService)
}

// maxListedClusters limits the clusters that an error message names.
const maxListedClusters = 5

// invalidPrefixText explains why the labels before an exported service are neither CLUSTER nor HOST.CLUSTER. The usual
// cause is Kubernetes' form HOST.NAME.NAMESPACE, which lacks the cluster. rest is the name after the prefix.
func invalidPrefixText(e *discovery.Entry, prefix, rest []string) string {
	service := strings.TrimSuffix(strings.Join(rest, "."), ".svc.cluster.local") // not a zone of Isthmus
	label, mcs := prefix[len(prefix)-1], strings.HasPrefix(service, string(e.Key)+".svc.")
	var clusters, members []string
	headless := false
	for _, c := range e.Candidates {
		clusters = append(clusters, c.Cluster)
		s := c.Service
		headless = headless || s.Kind == discovery.KindHeadless
		if mcs {
			s = withHosts(s)
		}
		if len(prefix) == 1 && label != "" && len(members) < maxListedClusters && MemberOf(s, label) != nil {
			members = append(members, label+"."+c.Cluster+"."+service)
		}
	}
	if len(members) > 0 {
		return "the name of a member includes its cluster: use " + strings.Join(members, " or ")
	}
	text := fmt.Sprintf("%s is exported, but %q is not a cluster", e.Key, label)
	if near := suggest.Nearest(label, clusters); near != "" {
		return fmt.Sprintf("%s, did you mean %q?", text, near)
	}
	form := "CLUSTER." + string(e.Key)
	if headless {
		form += " or HOST." + form
	}
	return fmt.Sprintf("%s: use %s, where CLUSTER is one of %s", text, form, strings.Join(clusters[:min(len(clusters), maxListedClusters)], ", "))
}

// resolveInCluster resolves a service in one cluster, or one endpoint there. before is `CLUSTER` or `HOST.CLUSTER`. In
// MCS zones all endpoints have host names.
func (d *Decider) resolveInCluster(name string, e *discovery.Entry, before []string, mcs bool) (*target, error) {
	cluster := before[len(before)-1]
	service := e.Candidate(cluster)
	if service == nil {
		var others []string
		for _, c := range e.Candidates {
			others = append(others, c.Cluster)
		}
		return nil, detailedError{ErrUnknownService, fmt.Sprintf("%.255q: %s does not export %s; exported by %s", name, cluster, e.Key, strings.Join(others[:min(len(others), maxListedClusters)], ", "))}
	}
	n, key := &target{cluster: cluster, shared: len(e.Candidates) > 1}, e.Key
	if len(before) == 2 {
		n.host, n.service = before[0], service
		if mcs {
			service = withHosts(service)
		}
		if service = MemberOf(service, n.host); service == nil {
			return nil, detailedError{ErrUnknownService, fmt.Sprintf("%.255q: %s", name, unknownMemberText(n, e.Key))}
		}
		key = HostKey(n.host, cluster, service)
	}
	i := slices.IndexFunc(e.Candidates, func(c discovery.Candidate) bool { return c.Cluster == cluster })
	if own := d.ClusterEntry(e, i); own != nil && n.host == "" {
		key, n.shared = own.Key, false
	}
	n.entry = &discovery.Entry{Key: key, Candidates: []discovery.Candidate{{Cluster: cluster, Service: service}}}
	return n, nil
}

// withHosts returns a service whose endpoints all have host names.
func withHosts(s *discovery.Service) *discovery.Service {
	all := *s
	all.Endpoints = slices.Clone(s.Endpoints)
	for i := range all.Endpoints {
		all.Endpoints[i].Hostname = HostOf(&all.Endpoints[i])
	}
	return &all
}

// unknownMemberText explains why no endpoint of a service has a host name.
func unknownMemberText(n *target, key discovery.Key) string {
	if n.service.Kind != discovery.KindHeadless {
		return fmt.Sprintf("%s is not headless in %s, and only endpoints of headless services have DNS names", key, n.cluster)
	}
	var hosts []string
	for _, e := range n.service.Endpoints {
		if e.Hostname != "" {
			hosts = append(hosts, e.Hostname)
		}
	}
	text := fmt.Sprintf("%s has no endpoint %s in %s", key, n.host, n.cluster)
	if near := suggest.Nearest(n.host, hosts); near != "" {
		text += fmt.Sprintf(", did you mean %q?", near)
	}
	if total := int(n.service.Total()); len(n.service.Endpoints) < total {
		text += fmt.Sprintf("; only %d of its %d endpoints are published to remote clusters", len(n.service.Endpoints), total)
	}
	return text
}

// unreachableReason explains why clients cannot be routed to the named cluster or endpoint. It returns "" if they can.
func (n *target) unreachableReason(r *Route) string {
	switch {
	case n.host == "" && n.shared && r.Reach == locality.ByTunnel:
		return "the virtual IP routes to every cluster that exports the service: add the service to import.perCluster in watcher.yaml, or query the name without the cluster"
	case n.host == "" || r.ReachesMember(n.service):
		return ""
	}
	return fmt.Sprintf("%s has no address here, because the gateway balances across %d ready endpoints: export a Service for each of them "+
		"(selector statefulset.kubernetes.io/pod-name), or set the same `network` in both clusters if their Pods can reach each other", n.host, n.service.Ready())
}

// MemberOf returns a copy of a headless service with only the endpoints of one host name, or nil if there are none.
func MemberOf(s *discovery.Service, host string) *discovery.Service {
	if s.Kind != discovery.KindHeadless {
		return nil
	}
	one := *s
	one.Endpoints, one.Counts = nil, []discovery.ZoneCount{{}}
	for i := range s.Endpoints { // there may be thousands
		e := &s.Endpoints[i]
		if e.Hostname != host {
			continue
		}
		one.Endpoints = append(one.Endpoints, *e)
		one.Counts[0].Total++
		if e.Ready {
			one.Counts[0].Ready++
			if e.NotServing {
				one.Counts[0].NotServing++
			}
		}
	}
	if len(one.Endpoints) == 0 {
		return nil
	}
	return &one
}

// KnowsMembers reports whether the record lists all ready endpoints, so that an unlisted host name does not exist. The
// records of very large services are truncated.
func KnowsMembers(s *discovery.Service) bool {
	ready := uint32(0)
	for i := range s.Endpoints {
		if s.Endpoints[i].Ready {
			ready++
		}
	}
	return s.Kind != discovery.KindHeadless || ready >= s.Ready() || len(s.Endpoints) >= int(s.Total())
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
