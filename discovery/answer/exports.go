package answer

import (
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// cachedExports are the exports that go with a decision.
type cachedExports struct {
	decision *Decision
	exports  *serving.Exports
}

// exportsMemo is the owner of an entry's cachedExports.
type exportsMemo struct{ *Decider }

// Exports returns the input of package serving: the exports of a target, with the decision that DNS answers follow. It returns nil if
// there are none, or the clients' location is not known yet. The result is cached like that decision.
func (d *Decider) Exports(t serving.Target) *serving.Exports {
	e := d.entryOf(t)
	if e == nil {
		return nil
	}
	decision := d.Decide(e)
	if decision == nil {
		return nil
	}
	if old, ok := e.Memo(exportsMemo{d}).(cachedExports); ok && old.decision == decision {
		return old.exports
	}
	x := d.buildExports(d.current(), e, t.Cluster != "")
	e.SetMemo(exportsMemo{d}, cachedExports{decision, x})
	return x
}

func (d *Decider) entryOf(t serving.Target) *discovery.Entry {
	switch {
	case t.Member != "":
		return d.Behind(MemberKey(t.Member, t.Cluster, t.Service))
	case t.Cluster != "":
		return d.Behind(ClusterKey(t.Cluster, t.Service))
	case t.Subset != "":
		return subsetEntry(d.source.Table.Lookup(t.Service), t.Subset)
	}
	return d.source.Table.Lookup(t.Service)
}

// buildExports makes its own decision, because the state may have changed since the cached one.
func (d *Decider) buildExports(s *state, e *discovery.Entry, pinned bool) *serving.Exports {
	viewer := d.viewer(s)
	routes, candidates := s.buildRoutes(e, s.paths.Resolve(nil, e))
	decision := s.decide(&viewer, e, routes, candidates)
	x := &serving.Exports{
		Viewer: viewer, Policy: s.policyOf(&viewer, e), Plan: decision.All, Affine: decision.All.Affine(),
		Resolves: decision.HasVirtualIP(), IncludesLocal: s.includesLocal(e), MayHaveOneWriter: route.MayHaveOneWriter(e),
		// Without Kubernetes, virtual IPs are on loopback, and nothing but the tunnel listens there.
		BypassesTunnel: !slices.ContainsFunc(s.gateways.VirtualIPs(e.Key), netip.Addr.IsLoopback),
	}
	if s.gateways != nil {
		for _, p := range s.gateways.Ports[e.Key] {
			x.Listening = append(x.Listening, serving.Port{Number: p.Port, Protocol: p.Protocol})
		}
	}
	whole := d.source.Table.Lookup(e.Candidates[0].Service.Key())
	if host, _, _ := SplitKey(e.Key); host == "" && s.perRequest(whole) {
		x.PerRequest = httpPorts(whole)
	}
	for i, c := range e.Candidates {
		export := serving.Export{
			Candidate: candidates[i], Service: c.Service, Ready: c.Service.Ready(), Serving: c.Service.Serving(), Total: c.Service.Total(),
			Forwarding: s.paths.Forwarding(c, routes[i].Reach, pinned), Answers: decision.share(i, candidates),
		}
		if c.Service.Tunnel && c.Cluster != viewer.Cluster {
			export.Relays = s.paths.Relays(c.Cluster)
		}
		for _, p := range c.Service.Ports {
			if routes[i].Port(&p) != routes[i].mappedPort(&p) {
				export.DownPorts = append(export.DownPorts, serving.PortOf(p))
			}
		}
		x.All = append(x.All, export)
	}
	return x
}
