// Package answer decides which clusters a service's clients are routed to, and explains why. The DNS plugin and the
// watcher's API share it, so they agree whenever they have the same data.
//
// A decision has three inputs: the service's records (discovery.Table), the state of clusters and gateways (state.go),
// and the routing policy. From the first two, package route determines the path to each cluster. Package locality divides the
// answers among the clusters. The decision is cached in the service's entry until an input changes.
//
// The package handles no DNS messages and does no I/O. Its data comes from a Source.
package answer

import (
	"log/slog"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// Decider makes routing decisions for the clients in one locality. All Deciders of a Source share one tracker.
type Decider struct {
	*tracker
	locality discovery.Locality // of the clients; empty means the local cluster's
}

// New returns a Decider for clients in the source's cluster. It detects missing heartbeats only while Run is running.
func New(source Source, logger *slog.Logger) *Decider {
	t := &tracker{source: source, logger: logger, deciders: map[discovery.Locality]*Decider{}}
	t.liveness.Store(&liveness{})
	return &Decider{tracker: t}
}

// At returns the Decider for clients in another locality than their cluster's, the same one for each locality. Only
// the Decider from New needs to Run.
func (d *Decider) At(where discovery.Locality) *Decider {
	if where == d.locality {
		return d
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.deciders[where] == nil {
		d.deciders[where] = &Decider{tracker: d.tracker, locality: where}
	}
	return d.deciders[where]
}

// Decision is the routing decision for one service. It is immutable.
type Decision struct {
	Entry *discovery.Entry
	// Routes are in the order of the entry's candidates, as the verdicts of all plans.
	Routes []Route
	// All covers every reachable cluster; V4 and V6 cover those with an address of that family. They are the same plan
	// if the family makes no difference. DNS answers follow Plan and Targets instead.
	All, V4, V6 *locality.Plan

	clients   ipfamily.Clients
	primaryV6 bool // the family that decides where clients go: see family.go
	// answer4 and answer6 are the plans for A and AAAA queries.
	answer4, answer6 *locality.Plan

	virtual    Route // to the virtual IP, with the families in which clients get it
	direct     int   // the cluster that clients reach without it, -1 for none
	shares     shareip.Shares
	shareIPs   []Route // in the order of Routes; nil unless the shares are drawn
	perRequest bool
	generation uint64 // of the state that it was made from
}

// Decide returns the decision for a service, or nil until the clients' location is known. The decision is cached in
// the entry until the entry, the policy, or the state of a cluster or gateway changes.
func (d *Decider) Decide(e *discovery.Entry) *Decision {
	s := d.current()
	if s == nil {
		return nil
	}
	if old, ok := e.Memo(d).(*Decision); ok && old.generation == s.generation {
		return old
	}
	viewer := d.viewer(s)
	var few [4]route.Path // some names are decided for each query
	routes, candidates := s.buildRoutes(e, s.paths.Resolve(few[:0], e))
	decision := s.decide(&viewer, e, routes, candidates)
	decision.generation = s.generation
	e.SetMemo(d, decision)
	return decision
}

// Candidates returns what Decide passes to package locality, in the entry's order, or nil until the clients' location is known.
func (d *Decider) Candidates(e *discovery.Entry) (candidates []locality.Candidate) {
	if s := d.current(); s != nil {
		_, candidates = s.buildRoutes(e, s.paths.Resolve(nil, e))
	}
	return candidates
}

// Only returns the decision for clients that query cluster i by name, and that cluster's index in it. Such clients
// have no alternative, so they get its gateway, ports and published endpoints even if these are down.
func (d *Decider) Only(all *Decision, i int) (*Decision, int) {
	switch all.All.Verdicts[i].Reason {
	case locality.ReasonDown, locality.ReasonDownSilent, locality.ReasonUnchecked, locality.ReasonDrained:
	default:
		if s := all.Entry.Candidates[i].Service; all.Routes[i].closed == nil && s.Serving() == s.Ready() {
			return all, i
		}
	}
	return d.Decide(&discovery.Entry{Key: all.Entry.Key, Candidates: all.Entry.Candidates[i : i+1]}), 0
}

func (d *Decider) viewer(s *state) discovery.Viewer {
	v := *s.viewer
	if d.locality != (discovery.Locality{}) {
		v.Locality = d.locality
	}
	return v
}

// buildRoutes returns the route to each cluster that exports a service, and that cluster as a candidate.
func (s *state) buildRoutes(e *discovery.Entry, paths []route.Path) ([]Route, []locality.Candidate) {
	routes, candidates := make([]Route, len(e.Candidates)), make([]locality.Candidate, len(e.Candidates))
	closed := false
	for i := range paths {
		routes[i] = routeOf(&paths[i])
		candidates[i] = s.candidateOf(e.Candidates[i], routes[i].Reach, &paths[i])
		closed = closed || routes[i].closed != nil
	}
	countServing(e, candidates)
	s.weighHeartbeats(e, candidates)
	if closed {
		reopenUniquePorts(e, routes, candidates)
	}
	return routes, candidates
}

// inputs are what the plans of one decision are made from.
type inputs struct {
	viewer     discovery.Viewer
	policy     locality.Policy
	candidates []locality.Candidate
	virtualIPs []netip.Addr // of the service, whether or not clients get them
}

func (s *state) decide(viewer *discovery.Viewer, e *discovery.Entry, routes []Route, candidates []locality.Candidate) *Decision {
	in := &inputs{viewer: *viewer, policy: s.policyOf(viewer, e), candidates: candidates, virtualIPs: s.gateways.VirtualIPs(e.Key)}
	d := &Decision{Entry: e, Routes: routes, All: locality.Decide(*viewer, in.policy, candidates), clients: s.clientFamilies(viewer)}
	d.V4 = d.planFamily(false, in)
	d.V6 = d.planFamily(true, in)
	d.setVirtual(s, in)
	d.chooseFamilies()
	d.setShareIPs(s, in)
	if !d.HasVirtualIP() {
		d.answer4 = d.avoidDeadPorts(d.answer4, in)
		d.answer6 = d.avoidDeadPorts(d.answer6, in)
	}
	return d
}

// policyOf returns the routing policy of a service, with its own wish for affinity.
func (s *state) policyOf(viewer *discovery.Viewer, e *discovery.Entry) locality.Policy {
	if WantsAffinity(viewer, e) {
		return s.policies.For(e.Key).WithAffinity()
	}
	return s.policies.For(e.Key)
}

// WantsAffinity reports whether the service has `sessionAffinity: ClientIP`. If clusters disagree, the local cluster
// wins, or else the oldest export (KEP-1645, "Conflict Resolution Policy").
func WantsAffinity(viewer *discovery.Viewer, e *discovery.Entry) bool {
	if own := e.Candidate(viewer.Cluster); own != nil {
		return own.ClientAffinity
	}
	return len(e.Candidates) > 0 && slices.MinFunc(e.Candidates, discovery.ByAge).Service.ClientAffinity
}

// Index returns a cluster's index among the candidates, or -1 if it does not export the service.
func (d *Decision) Index(cluster string) int {
	return slices.IndexFunc(d.Entry.Candidates, func(c discovery.Candidate) bool { return c.Cluster == cluster })
}

// Unresolved reports whether the answer is empty only because a gateway's host name is not resolved yet or a virtual
// IP is still being created, so that clients should retry. one is the index of the queried cluster, or -1 for any.
func (d *Decision) Unresolved(one int) bool {
	if d.Tunnelled() && !d.HasVirtualIP() && d.V4.Empty() && d.V6.Empty() {
		return true
	}
	if one >= 0 {
		return d.All.Verdicts[one].Reason == locality.ReasonUnresolved
	}
	return d.All.Empty() && slices.ContainsFunc(d.All.Verdicts, func(v locality.Verdict) bool { return v.Reason == locality.ReasonUnresolved })
}
