package answer

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// Question asks to which clusters a service's clients are sent.
type Question struct {
	// Name is a service as name.namespace, with or without a zone after it, or any name that DNS has
	// for it: an alias, or one with a port, a cluster or the host name of an endpoint before it.
	Name string
	// From is where the client is: a cluster's name, or REGION[/ZONE[/SUBZONE]]. The
	// locality of a single cluster means that cluster. Otherwise the client is in no
	// cluster. Empty is the own cluster.
	From string
	// Client is the client's address, which decides with `affinity: client`.
	Client netip.Addr
	// Without are clusters that are taken to be drained.
	Without []string
}

// Explanation is the answer to a Question.
type Explanation struct {
	Service string `json:"service"` // name.namespace
	// Cluster and Endpoint are absent unless the name is for one cluster, or one endpoint there.
	Cluster  string `json:"cluster,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`

	Viewer  Viewer   `json:"viewer"`
	Without []string `json:"without,omitempty"`
	// Affinity reports that a client keeps its cluster.
	Affinity bool `json:"affinity"`
	// Client is what the client of the question is answered; absent without one.
	Client *Client `json:"client,omitempty"`
	// Candidates are all clusters that have the service, the answered ones first.
	Candidates []Explained `json:"candidates"`
	// Problems keep the clients from asking the agents at all. Only a watcher fills them in.
	Problems []string `json:"problems,omitempty"`
}

// Viewer is where a client is.
type Viewer struct {
	Cluster  string `json:"cluster,omitempty"` // none if it is in no cluster
	Network  string `json:"network,omitempty"`
	Locality string `json:"locality,omitempty"`
	// Elsewhere reports that gateways were checked from another place. Their states are
	// taken over, round-trip times are not.
	Elsewhere bool `json:"elsewhere,omitempty"`
}

// Client is what one client is answered.
type Client struct {
	Address netip.Addr `json:"address"`
	// Cluster is the one that it keeps; absent if each answer is drawn anew.
	Cluster string `json:"cluster,omitempty"`
	// ClusterIPv6 is the one for AAAA, if it is another because clusters have addresses
	// of different families.
	ClusterIPv6 string `json:"clusterIPv6,omitempty"`
	// VirtualIP is what it gets in the place of a cluster. Behind it, it keeps one address.
	VirtualIP string `json:"virtualIP,omitempty"`
}

var (
	// ErrUnknownService is wrapped by errors about names that no cluster has.
	ErrUnknownService = errors.New("no cluster exports it")
	// ErrQuestion is what errors are that the asker can correct.
	ErrQuestion = errors.New("question can't be understood")
	// ErrNotLoaded is returned before there is a table.
	ErrNotLoaded = errors.New("no table yet")
)

// problem is one of these errors in other words.
type problem struct {
	error
	text string
}

// Error implements error.
func (p problem) Error() string { return p.text }

// Unwrap returns the error above.
func (p problem) Unwrap() error { return p.error }

// Explain answers a question. Errors are those above.
func (d *Decider) Explain(ask Question) (*Explanation, error) {
	s := d.current()
	if s == nil {
		return nil, ErrNotLoaded
	}
	name, err := d.find(ask.Name)
	if err != nil {
		return nil, err
	}
	e := name.entry
	viewer, err := d.viewerFrom(s, ask.From)
	if err != nil {
		return nil, err
	}
	if viewer.Cluster != "" && viewer.Cluster != s.viewer.Cluster { // a place without a cluster has no addresses
		there := *s
		there.fit = s.fitFrom(viewer.Cluster)
		s = &there
	}
	routes, candidates := s.examineAll(&viewer, e)
	unreached := name.unreached(&routes[0])
	if unreached != "" {
		routes[0], candidates[0].Reach = Route{Reach: locality.NoAddress}, locality.NoAddress
	}
	out := &Explanation{
		Service: string(e.Candidates[0].Service.Key()), Cluster: name.cluster, Endpoint: name.host, Without: ask.Without,
		Viewer: Viewer{viewer.Cluster, viewer.Network, viewer.Locality.String(), viewer.Cluster != s.viewer.Cluster},
	}
	if out.Viewer.Elsewhere {
		for i := range candidates {
			candidates[i].RTT, candidates[i].Band = 0, locality.NoBand
		}
	}
	for _, name := range ask.Without {
		if i := slices.IndexFunc(candidates, func(c locality.Candidate) bool { return c.Cluster == name }); i >= 0 {
			candidates[i].Drained = true
		} else if discovery.FindCluster(*s.records, name) == nil {
			return nil, unknownCluster(name, *s.records)
		}
	}
	decision := s.decide(&viewer, e, routes, candidates)
	out.Affinity = decision.All.Affine()
	if ask.Client.IsValid() {
		out.Client = &Client{Address: ask.Client}
		if out.Affinity {
			out.Client.keep(decision)
		}
	}
	out.Candidates = d.explain(s, &viewer, decision, candidates)
	if unreached != "" {
		out.Candidates[0].Problem = unreached
	}
	return out, nil
}

// keep finds the clusters that a client keeps, one for A and, if it is another, one for
// AAAA.
func (c *Client) keep(d *Decision) {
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

// viewerFrom returns the place that a question names.
func (d *Decider) viewerFrom(s *state, text string) (discovery.Viewer, error) {
	own := d.viewer(s)
	if text == "" || text == own.Cluster {
		return own, nil
	}
	in := func(c *discovery.Cluster) discovery.Viewer {
		if c.Name == own.Cluster {
			return own
		}
		return discovery.Viewer{Cluster: c.Name, Network: c.Network, Locality: c.Locality}
	}
	if c := discovery.FindCluster(*s.records, text); c != nil {
		return in(c), nil
	}
	where, err := discovery.ParseLocality(text)
	if err != nil {
		return own, problem{ErrQuestion, fmt.Sprintf("from %.255q: want a cluster or REGION[/ZONE[/SUBZONE]]: %v", text, err)}
	}
	there := slices.DeleteFunc(slices.Clone(*s.records), func(c *discovery.Cluster) bool { return c.Locality != where })
	if len(there) == 1 {
		return in(there[0]), nil
	}
	return discovery.Viewer{Locality: where}, nil
}

const (
	// maxName is the length of the longest DNS name without its last dot.
	maxName = 253
	// maxLike bounds the names that a mistake is compared with. Each takes a microsecond.
	maxLike = 10_000
)

// like returns the service that was probably meant: one with a similar name in the
// namespace, or with the same name in another one. It is empty if there is none.
func (d *Decider) like(namespace, service string) discovery.Key {
	var names, elsewhere []string
	d.source.Table.Scan(func(e *discovery.Entry) bool {
		switch ns, name := e.Key.Split(); {
		case ns == namespace:
			names = append(names, name)
		case name == service:
			elsewhere = append(elsewhere, ns)
		}
		return len(names)+len(elsewhere) < maxLike
	})
	if near := suggest.Nearest(service, names); near != "" {
		return discovery.MakeKey(namespace, near)
	}
	if len(elsewhere) > 0 {
		return discovery.MakeKey(cmp.Or(suggest.Nearest(namespace, elsewhere), slices.Min(elsewhere)), service)
	}
	return ""
}

// unknownCluster is the error for a cluster that can't be drained.
func unknownCluster(name string, records []*discovery.Cluster) error {
	names := make([]string, len(records))
	for i, c := range records {
		names[i] = c.Name
	}
	if near := suggest.Nearest(name, names); near != "" {
		return problem{ErrQuestion, fmt.Sprintf("without %.63q: no such cluster, did you mean %q?", name, near)}
	}
	return problem{ErrQuestion, fmt.Sprintf("without %.63q: no such cluster", name)}
}
