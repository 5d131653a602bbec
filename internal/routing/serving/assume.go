package serving

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// This file asks what would happen: each method returns a World in which the exports have changed, or a changed name.

// Healed returns a World in which no cluster has failed. Drains and the policy still apply.
func (w World) Healed() World {
	w.Observe = nil
	return w.assuming(func(x *Exports, e *Export) {
		e.Candidate.Gateway, e.Candidate.Freshness, e.DownPorts = locality.GatewayUp, locality.Fresh, nil
		e.Candidate.Health = pathhealth.Health{}
		if e.Total > 0 || x.IsLocal(e) { // a remote cluster without Pods is no part of the service
			e.setEndpoints(max(e.Total, 1), max(e.Total, 1))
		}
	})
}

// WithDrained returns a World in which some clusters are drained.
func (w World) WithDrained(clusters ...string) World {
	return w.assuming(func(_ *Exports, e *Export) {
		e.Candidate.Spare = e.Candidate.Spare || slices.Contains(clusters, e.Candidate.Cluster)
	})
}

// WithEndpoints returns a World in which each export of a cluster has some ready endpoints, out of a total.
func (w World) WithEndpoints(cluster string, ready, total uint32) World {
	return w.assuming(func(_ *Exports, e *Export) {
		if e.Candidate.Cluster == cluster {
			e.setEndpoints(ready, total)
		}
	})
}

func (e *Export) setEndpoints(ready, total uint32) {
	e.Ready, e.Serving, e.Total = ready, ready, total
	e.Candidate.Ready, e.Candidate.Total = ready, total
	e.Candidate.Holds = ready > 0 && e.Service.FailoverSettings().Delay > 0
}

func (w World) assuming(change func(*Exports, *Export)) World {
	w.Source = assumed{w.Source, change}
	return w
}

// assumed is a Source whose exports are changed copies.
type assumed struct {
	Source
	change func(*Exports, *Export)
}

func (a assumed) Exports(t Target) *Exports {
	actual := a.Source.Exports(t)
	if actual == nil {
		return nil
	}
	x := *actual
	x.All = slices.Clone(x.All)
	x.Plan = nil
	for i := range x.All {
		a.change(&x, &x.All[i])
	}
	return &x
}

// AsRouted returns the name of an importing Service as it would be if the tunnel were its only endpoint, and served its own Pods too.
func (im Importer) AsRouted() Name {
	routed := Importer{Key: im.Key, Cluster: im.Cluster, TunnelPods: 1, Ports: slices.Clone(im.Ports)}
	if im.Blocked == NoLocalTunnel {
		routed.Blocked = NoLocalTunnel
	}
	for i := range routed.Ports {
		routed.Ports[i].Exported = routed.Ports[i].Port.Port
	}
	return Name{Target: Target{Service: im.Key, WithLocal: true}, Importer: &routed}
}
