package answer

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// Question is the input of Explain.
type Question struct {
	// Name is a service as name.namespace, with or without a zone after it, or any name that DNS has
	// for it: an alias, or one with a port, a cluster or the host name of an endpoint before it.
	Name string
	// From is the client's location: a cluster name or REGION[/ZONE[/SUBZONE]]. A locality with exactly one cluster
	// means that cluster; any other puts the client outside all clusters. Empty means the local cluster.
	From string
	// Client is the client's address, which decides with `affinity: client`.
	Client netip.Addr
	// Without lists clusters that are assumed to be down.
	Without []string
	// As is a client whose access is wanted: CLUSTER[/NAMESPACE[/SERVICEACCOUNT]].
	As string
	// Method, Path and Headers describe an HTTP request. Each header is NAME=VALUE.
	Method, Path string
	Headers      []string
	// Port is the one that the client connects to. 0 selects the main one.
	Port uint16
	// Observe reports what the local tunnel has seen against the clusters. It may be nil.
	Observe serving.Observer
}

// Explanation is the answer to a Question.
type Explanation struct {
	Service string `json:"service"` // name.namespace
	// Cluster and Endpoint are absent unless the name is for one cluster, or one endpoint there.
	Cluster  string `json:"cluster,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`
	// Port is the one that the shares are for. It is absent unless the service has several, which the tunnel routes separately.
	Port uint16 `json:"port,omitempty"`

	Viewer  Viewer   `json:"viewer"`
	Without []string `json:"without,omitempty"`
	// Affinity reports that each client sticks to one cluster.
	Affinity bool `json:"affinity"`
	// Client is the result for Question.Client, if that was set.
	Client *Client `json:"client,omitempty"`
	// Candidates are all clusters that export the service, the selected ones first.
	Candidates []Explained `json:"candidates"`
	// Access is the result for Question.As, if that was set.
	Access []Access `json:"access,omitempty"`
	// Request is absent unless the local tunnel routes each request for this name.
	Request *Request `json:"request,omitempty"`
	// Problems concern the name as a whole, such as queries that do not reach the agents.
	Problems []string `json:"problems,omitempty"`
	// StaleAgents reports that some DNS agents serve an older table, so that clients may get other answers. Only a watcher sets it.
	StaleAgents bool `json:"staleAgents,omitempty"`
	// Imports are the local Services that import it. Only a watcher sets them.
	Imports []Import `json:"imports,omitempty"`
	// Objects are the local routing objects that name it, and MoreObjects counts those that are left out. Only a watcher sets them.
	Objects     []RoutingObject `json:"objects,omitempty"`
	MoreObjects int             `json:"moreObjects,omitempty"`
}

// RoutingObject says how far a VirtualService, DestinationRule, ServiceEntry, HTTPRoute or GRPCRoute applies.
type RoutingObject struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	State     string `json:"state"` // applied, partlyApplied or notUsed
	// Messages say what is left out, each with the edit that would change that.
	Messages []string `json:"messages,omitempty"`
}

// Import is the state of a Service with the annotation isthmus.dev/import.
type Import struct {
	Name    string      `json:"name"`              // its own name.namespace
	Service string      `json:"service,omitempty"` // the one that it imports; absent if that is refused
	Cluster string      `json:"cluster,omitempty"` // if it imports from one only
	State   ImportState `json:"state"`
	Text    string      `json:"text"`
	// TunnelShare is the part of new connections that kube-proxy sends to the tunnel, and Clusters are where these would go.
	TunnelShare float64  `json:"tunnelShare"`
	Clusters    []string `json:"clusters,omitempty"`
	Problem     string   `json:"problem,omitempty"` // with its remedy
	// ProblemCode is the kind of the Problem. It is stable, unlike the text.
	ProblemCode string `json:"problemCode,omitempty"`
	// NoStandby says why no remote cluster could take over from the local one, with the remedy.
	NoStandby string `json:"noStandby,omitempty"`
	// Routed reports that it has isthmus.dev/backend, or the selector key isthmus.dev/routed.
	Routed bool `json:"routed,omitempty"`
	// Warnings are about other software that may break it, or keep it from failing over.
	Warnings []ImportWarning `json:"warnings,omitempty"`
}

// ImportWarning is a finding of the preflight. Its Code is stable.
type ImportWarning struct {
	Code   string `json:"code"`
	Text   string `json:"text"`
	Remedy string `json:"remedy"`
}

// ImportState says who serves an importing Service.
type ImportState string

// The states.
const (
	ImportLocal       ImportState = "local"
	ImportShared      ImportState = "shared" // local Pods and remote clusters
	ImportRemote      ImportState = "remote"
	ImportUnavailable ImportState = "unavailable"
)

// Viewer is where a client is.
type Viewer struct {
	Cluster  string `json:"cluster,omitempty"` // none if it is in no cluster
	Network  string `json:"network,omitempty"`
	Locality string `json:"locality,omitempty"`
	// Elsewhere reports that the viewer is not in the cluster that checked the gateways. Their states still apply,
	// their round-trip times do not.
	Elsewhere bool `json:"elsewhere,omitempty"`
}

// Client is the routing result for one client address.
type Client struct {
	Address netip.Addr `json:"address"`
	// Cluster is the cluster that the client sticks to; absent without affinity.
	Cluster string `json:"cluster,omitempty"`
	// ClusterIPv6 is the one for AAAA, if it is another because clusters have addresses
	// of different families and not all clients have both, or because one family fails its health checks.
	ClusterIPv6 string `json:"clusterIPv6,omitempty"`
	// VirtualIP is set instead of Cluster if the name resolves to a virtual IP, which then applies the affinity.
	VirtualIP string `json:"virtualIP,omitempty"`
}

var (
	// ErrUnknownService is wrapped by errors about names that no cluster has.
	ErrUnknownService = errors.New("no cluster exports it")
	// ErrQuestion is wrapped by errors about an invalid Question.
	ErrQuestion = errors.New("invalid query")
	// ErrNotLoaded is returned before there is a table.
	ErrNotLoaded = errors.New("service table not loaded yet")
)

// detailedError wraps one of the errors above and replaces its text.
type detailedError struct {
	error
	text string
}

// Error implements error.
func (p detailedError) Error() string { return p.text }

// Unwrap returns the sentinel error.
func (p detailedError) Unwrap() error { return p.error }

// Explain answers a question. Errors are those above.
func (d *Decider) Explain(q Question) (*Explanation, error) {
	s := d.current()
	if s == nil {
		return nil, ErrNotLoaded
	}
	name, err := d.resolveName(q.Name)
	if err != nil {
		return nil, err
	}
	e := name.entry
	viewer, err := d.viewerFrom(s, q.From)
	if err != nil {
		return nil, err
	}
	if viewer.Cluster != s.viewer.Cluster {
		there := *s
		there.paths = s.paths.From(&viewer)
		s = &there
	}
	paths := s.paths.Resolve(nil, e)
	routes, candidates := s.buildRoutes(e, paths)
	unreachable := name.unreachableReason(&routes[0])
	if unreachable != "" {
		routes[0], candidates[0].Reach = Route{Reach: locality.NoAddress}, locality.NoAddress
	}
	out := &Explanation{
		Service: string(e.Candidates[0].Service.Key()), Cluster: name.cluster, Endpoint: name.host, Without: q.Without,
		Viewer: Viewer{viewer.Cluster, viewer.Network, viewer.Locality.String(), viewer.Cluster != s.viewer.Cluster},
	}
	if out.Viewer.Elsewhere {
		for i := range candidates {
			candidates[i].RTT, candidates[i].Band = 0, locality.NoBand
		}
	}
	for _, name := range q.Without {
		if i := slices.IndexFunc(candidates, func(c locality.Candidate) bool { return c.Cluster == name }); i >= 0 {
			candidates[i].Drained = true
		} else if discovery.FindCluster(*s.records, name) == nil {
			return nil, unknownClusterError(name, *s.records)
		}
	}
	decision := s.decide(&viewer, e, routes, candidates)
	out.Affinity = decision.All.Affine()
	if q.Client.IsValid() {
		out.Client = &Client{Address: q.Client}
		if out.Affinity {
			out.Client.setAffinity(decision)
		}
	}
	var routed *traffic
	if name.cluster == "" && !out.Viewer.Elsewhere {
		if routed, err = d.trafficOf(e, q); err != nil {
			return nil, err
		}
		if dispute := s.explainPortDispute(e); dispute != "" {
			out.Problems = append(out.Problems, dispute)
		}
	}
	out.Candidates = d.explain(s, &viewer, explained{decision, paths, candidates, routed})
	if unreachable != "" {
		out.Candidates[0].Problem = unreachable
	}
	if routed != nil {
		out.Request = routed.request()
	}
	if routed != nil && routed.isForOnePort {
		out.Port = routed.query.Port.Number
	}
	if q.As != "" {
		if out.Access, err = explainAccess(e, q.As, *s.records); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// setAffinity records the cluster that the client sticks to for A queries and, if it differs, for AAAA queries.
func (c *Client) setAffinity(d *Decision) {
	name := func(p *locality.Plan) string {
		i := p.PickFor(locality.ClientHash(c.Address))
		if i < 0 {
			return ""
		}
		if at := d.virtualIP(i); at != nil {
			c.VirtualIP = at.String()
			return ""
		}
		return d.Entry.Candidates[i].Cluster
	}
	c.Cluster, c.ClusterIPv6 = name(d.Plan(false)), name(d.Plan(true))
	if c.Cluster == "" || c.Cluster == c.ClusterIPv6 {
		c.Cluster, c.ClusterIPv6 = c.ClusterIPv6, ""
	}
}

// viewerFrom parses Question.From.
func (d *Decider) viewerFrom(s *state, text string) (discovery.Viewer, error) {
	local := d.viewer(s)
	if text == "" || text == local.Cluster {
		return local, nil
	}
	in := func(c *discovery.Cluster) discovery.Viewer {
		if c.Name == local.Cluster {
			return local
		}
		return discovery.Viewer{Cluster: c.Name, Network: c.Network, Locality: c.Locality}
	}
	if c := discovery.FindCluster(*s.records, text); c != nil {
		return in(c), nil
	}
	where, err := discovery.ParseLocality(text)
	if err != nil {
		return local, detailedError{ErrQuestion, fmt.Sprintf("from %.255q: want a cluster or REGION[/ZONE[/SUBZONE]]: %v", text, err)}
	}
	if err := checkPlace(text, *s.records, local.Locality); err != nil {
		return local, err
	}
	there := slices.DeleteFunc(slices.Clone(*s.records), func(c *discovery.Cluster) bool { return c.Locality != where })
	if len(there) == 1 {
		return in(there[0]), nil
	}
	return discovery.Viewer{Locality: where}, nil
}

// checkPlace rejects a misspelt cluster or region. Any other word is a region without a cluster. Another number (us-east2) is no typo.
func checkPlace(text string, records []*discovery.Cluster, local discovery.Locality) error {
	regions := []string{local.Region}
	var clusters []string
	for _, c := range records {
		clusters, regions = append(clusters, c.Name), append(regions, c.Locality.Region)
	}
	const digits = "0123456789"
	isSibling := func(region string) bool { return strings.TrimRight(region, digits) == strings.TrimRight(text, digits) }
	near := suggest.Nearest(text, slices.DeleteFunc(append(clusters, regions...), func(name string) bool { return name == "" || !suggest.IsSlip(text, name) }))
	if near == "" || strings.Contains(text, "/") || slices.ContainsFunc(regions, isSibling) {
		return nil
	}
	return detailedError{ErrQuestion, fmt.Sprintf("from %.63q: no such cluster or region, did you mean %q? For a new region, write REGION/ZONE", text, near)}
}

const (
	// maxName is the length of the longest DNS name without its last dot.
	maxName = 253
	// maxSuggestionCandidates bounds the names that an unknown name is compared with. Each takes a microsecond.
	maxSuggestionCandidates = 10_000
)

// suggestService returns a service with a similar name in the namespace, or with the same name in another namespace.
// It returns "" if there is none.
func (d *Decider) suggestService(namespace, service string) discovery.Key {
	var names, elsewhere []string
	d.source.Table.Scan(func(e *discovery.Entry) bool {
		switch ns, name := e.Key.Split(); {
		case ns == namespace:
			names = append(names, name)
		case name == service:
			elsewhere = append(elsewhere, ns)
		}
		return len(names)+len(elsewhere) < maxSuggestionCandidates
	})
	if near := suggest.Nearest(service, names); near != "" {
		return discovery.MakeKey(namespace, near)
	}
	if len(elsewhere) > 0 {
		return discovery.MakeKey(cmp.Or(suggest.Nearest(namespace, elsewhere), slices.Min(elsewhere)), service)
	}
	return ""
}

// unknownClusterError returns the error for an unknown name in Question.Without.
func unknownClusterError(name string, records []*discovery.Cluster) error {
	names := make([]string, len(records))
	for i, c := range records {
		names[i] = c.Name
	}
	if near := suggest.Nearest(name, names); near != "" {
		return detailedError{ErrQuestion, fmt.Sprintf("without %.63q: no such cluster, did you mean %q?", name, near)}
	}
	return detailedError{ErrQuestion, fmt.Sprintf("without %.63q: no such cluster", name)}
}
