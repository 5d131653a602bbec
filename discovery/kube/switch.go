package kube

import (
	"slices"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/managed"
)

// A service moves between a gateway and the tunnel in two phases. In both its record says Switching, so that the tunnel accepts
// connections and importers have a virtual IP for it. First the record keeps the old path, and then it has the new one.

const (
	// prepareTime is the first phase: importers create a virtual IP and wait for kube-proxy, and the new gateway starts to forward.
	prepareTime = 5 * time.Second
	// settleTime is the second phase, in which DNS caches expire.
	settleTime = 10 * time.Second
	// retireTime is how long a gateway that Isthmus has created outlives its use. Some clients ignore the TTL: a JVM caches for 30 s.
	retireTime = 2 * time.Minute
)

// pathSwitch is a move that is under way.
type pathSwitch struct {
	toTunnel bool
	began    time.Time
}

// switchPath delays a change between a gateway and the tunnel until the new path works. A service that loses its path, or gets its
// first one, is not delayed.
func (w *controller) switchPath(key cache.ObjectName, result *export.Result) {
	s, published := result.Service, w.published(discovery.MakeKey(key.Namespace, key.Name))
	move, moving := w.switches[key]
	delete(w.switches, key)
	if s == nil || published == nil || len(w.local.GatewaysFor(published)) == 0 {
		return
	}
	if len(w.local.GatewaysFor(s)) == 0 {
		if published.Tunnel && result.Awaits { // a load balancer may take minutes
			keepPath(s, published)
		}
		return
	}
	if !moving || move.toTunnel != s.Tunnel {
		if published.Tunnel == s.Tunnel {
			return
		}
		move = pathSwitch{s.Tunnel, time.Now()}
		for _, wait := range []time.Duration{prepareTime, prepareTime + settleTime} {
			time.AfterFunc(wait, func() { w.queue.Add(key) })
		}
	}
	elapsed := time.Since(move.began)
	if s.Switching = elapsed < prepareTime+settleTime; s.Switching || published.Tunnel != s.Tunnel {
		w.switches[key] = move
	}
	if elapsed < prepareTime {
		keepPath(s, published)
	}
}

func keepPath(s, published *discovery.Service) {
	s.Tunnel, s.GatewaySet = published.Tunnel, published.GatewaySet
	copyGateways(s, published)
}

// retireGateways keeps the created gateways of a service for a while after it has moved to the tunnel.
func (w *controller) retireGateways(service discovery.Key, in *export.Input, s *discovery.Service) {
	isCreated := func(r *export.Route) bool { owner, _ := managed.CreatedFor(r); return owner == service }
	hasCreated := slices.ContainsFunc(in.Routes, isCreated)
	if in.Second != nil {
		owner, _ := managed.CreatedFor(in.Second)
		hasCreated = hasCreated || owner == service
	}
	until, known := w.retired.Load(service)
	switch {
	case s == nil || !s.Tunnel || !hasCreated:
		if known {
			w.retired.Delete(service)
			w.source.LookAt(service)
		}
	case !known || time.Until(until.(time.Time)) > retirement(s):
		w.retired.Store(service, w.startRetirement(service, s))
	}
}

// startRetirement returns when the created gateways of a service are deleted.
func (w *controller) startRetirement(service discovery.Key, s *discovery.Service) time.Time {
	until := time.Now().Add(retirement(s))
	time.AfterFunc(retirement(s), func() { w.source.LookAt(service) })
	return until
}

// retirement is shorter for a service with isthmus.dev/clients, because a gateway does not enforce that.
func retirement(s *discovery.Service) time.Duration {
	if s != nil && len(s.Clients) > 0 {
		return prepareTime + settleTime
	}
	return retireTime
}
