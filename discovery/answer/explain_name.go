package answer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// This file finds what Question.Name refers to. explain_suggest.go has the errors for names that refer to nothing.

const (
	// maxName is the length of the longest DNS name without its last dot.
	maxName = 253
	// maxPrefixLabels is how many labels can precede NAME.NAMESPACE: HOST.CLUSTER.
	maxPrefixLabels = 2
	// maxNameParts splits a name into HOST, CLUSTER, NAME, NAMESPACE, the zone's first label, and the rest.
	maxNameParts = 6
)

// target is what a name refers to: a service, a service in one cluster, or one endpoint there.
type target struct {
	entry              *discovery.Entry   // has only one export if the name has a cluster
	cluster            string             // "" unless the name has one
	host               string             // the endpoint's host name, or ""
	service            *discovery.Service // the whole export that the endpoint belongs to
	hasCommonVirtualIP bool               // the cluster's virtual IP also routes to other clusters
}

// PlainName turns the other forms that Isthmus prints into a DNS name: NAMESPACE/NAME, a name with a port, or a URL.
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
	// Drop everything up to the last label that starts with an underscore.
	plain := PlainName(name)
	if i := strings.LastIndex("."+plain, "._"); i >= 0 {
		_, plain, _ = strings.Cut(plain[i:], ".")
	}
	labels := strings.SplitN(plain, ".", maxNameParts)
	if len(labels) == 1 {
		return nil, questionErrorf("name %.255q: want NAME.NAMESPACE, with or without a zone, or an alias", name)
	}
	if len(plain) > maxName {
		return nil, d.unknownNameError(name, plain, labels)
	}

	// The zone is unknown, so try each position of NAME.NAMESPACE, the one with the longest prefix first.
	for n := min(maxPrefixLabels, len(labels)-2); n >= 0; n-- {
		prefix, rest := labels[:n], labels[n:]
		e := d.source.Table.Lookup(discovery.MakeKey(rest[1], rest[0]))
		if e == nil {
			continue
		}
		if len(prefix) == 0 {
			return &target{entry: e}, nil
		}
		if d.isCluster(prefix[n-1]) {
			isMCS := len(rest) > 2 && rest[2] == "svc"
			return d.resolveInCluster(name, e, prefix, isMCS)
		}
	}

	if e := d.source.Table.Alias(plain); e != nil {
		return &target{entry: e}, nil
	}
	return nil, d.unknownNameError(name, plain, labels)
}

func (d *Decider) isCluster(name string) bool {
	return discovery.FindCluster(*d.source.Table.Records(), name) != nil
}

// resolveInCluster resolves a service in one cluster, or one endpoint there. prefix is `CLUSTER` or `HOST.CLUSTER`.
// isMCS says that the zone is one of the Multi-Cluster Services API, in which all endpoints have host names.
func (d *Decider) resolveInCluster(name string, e *discovery.Entry, prefix []string, isMCS bool) (*target, error) {
	cluster := prefix[len(prefix)-1]
	service := e.Candidate(cluster)
	if service == nil {
		return nil, unknownServiceErrorf("%.255q: %s does not export %s; exported by %s",
			name, cluster, e.Key, listClusters(exportersOf(e)))
	}

	t := &target{cluster: cluster, hasCommonVirtualIP: len(e.Candidates) > 1}
	key := e.Key
	if len(prefix) == 2 {
		t.host = prefix[0]
		t.service = service
		if isMCS {
			service = withHostnames(service)
		}
		service = MemberOf(service, t.host)
		if service == nil {
			return nil, unknownServiceErrorf("%.255q: %s", name, unknownMemberText(t, e.Key))
		}
		key = HostKey(t.host, cluster, service)
	}

	i := slices.IndexFunc(e.Candidates, func(c discovery.Candidate) bool { return c.Cluster == cluster })
	if own := d.ClusterEntry(e, i); own != nil && t.host == "" {
		key = own.Key
		t.hasCommonVirtualIP = false
	}
	t.entry = &discovery.Entry{Key: key, Candidates: []discovery.Candidate{{Cluster: cluster, Service: service}}}
	return t, nil
}

// withHostnames returns a service whose endpoints all have host names.
func withHostnames(s *discovery.Service) *discovery.Service {
	named := *s
	named.Endpoints = slices.Clone(s.Endpoints)
	for i := range named.Endpoints {
		named.Endpoints[i].Hostname = HostOf(&named.Endpoints[i])
	}
	return &named
}

// unreachableReason explains why clients cannot be routed to the named cluster or endpoint. It returns "" if they can.
func (t *target) unreachableReason(r *Route) string {
	switch {
	case t.host == "" && t.hasCommonVirtualIP && r.Reach == locality.ByTunnel:
		return "the virtual IP routes to every cluster that exports the service: " +
			"add the service to import.perCluster in watcher.yaml, or query the name without the cluster"
	case t.host == "" || r.ReachesMember(t.service):
		return ""
	}
	return fmt.Sprintf("%s has no address here, because the gateway balances across %d ready endpoints: "+
		"export a Service for each of them (selector statefulset.kubernetes.io/pod-name), "+
		"or set the same `network` in both clusters if their Pods can reach each other", t.host, t.service.Ready())
}
