package discovery

import (
	"hash/maphash"
	"maps"
	"slices"
)

// Shape is what some services of one cluster have in common: their ports, gateways and settings.
// The table stores it once for all of them, to save memory (see packed.go).
type Shape struct {
	// Service has no name, cluster IPs, aliases, age or numbers of endpoints.
	// It has a namespace only with gateways or endpoints.
	Service *Service
	Ready   bool // one of these services has a ready endpoint
}

// Shapes returns the shapes of all services of a cluster, always in the same order. Some may be equal. There are
// usually far fewer shapes than services.
func (t *Table) Shapes(cluster string) []Shape {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.packers[cluster]
	if p == nil {
		return nil
	}

	all := make([]Shape, 0, len(p.shapes))
	for _, hash := range slices.Sorted(maps.Keys(p.shapes)) {
		shape := p.shapes[hash]
		all = append(all, Shape{&shape.value, shape.readyRefs > 0})
	}
	return all
}

// shapeOf returns a service without the fields that the table stores separately.
func shapeOf(s *Service) Service {
	shape := *s
	shape.Name = ""
	shape.ClusterIPs = nil
	shape.Counts = nil
	shape.Aliases = nil
	shape.ExportedAt = 0

	// Health checks need the namespace that owns an address. Keeping it costs little, because services with
	// gateways or endpoints of their own rarely have equal shapes anyway.
	if len(s.Gateways) == 0 && len(s.Endpoints) == 0 {
		shape.Namespace = ""
	}
	return shape
}

// shapeHash returns a hash of the fields in which shapes usually differ.
func shapeHash(s *Service) uint32 {
	h := hashOf(s.Weight, s.Ports...)
	h = hashOf(h, s.Endpoints...)
	h = hashOf(h, s.Clients...)
	h = hashOf(h, s.Namespace)
	h = hashOf(h, s.ManualEndpoints)
	for i := range s.Gateways {
		h = hashOf(h, s.Gateways[i].Hostname)
		h = hashOf(h, s.Gateways[i].Addresses...)
	}

	if s.Check != nil {
		h = hashOf(h, *s.Check)
	}
	if s.Failover != nil {
		h = hashOf(h, *s.Failover)
	}

	if s.Pods != nil {
		h = hashOf(h, s.Pods.BesideClusterIP)
		h = hashOf(h, s.Pods.BackendIP)
		for _, g := range s.Pods.Groups {
			h = hashOf(h, g.Ports...)
			h = hashOf(h, g.Addrs...)
		}
	}
	for _, subset := range s.Subsets {
		h = hashOf(h, subset.Name)
		h = hashOf(h, subset.Ready, subset.Total)
		for _, g := range subset.Groups {
			h = hashOf(h, g.Addrs...)
		}
	}

	h = hashOf(h, s.Kind)
	h = hashOf(h, s.GatewaySet)
	h = hashOf(h, s.ProxyHeader)
	return hashOf(h, s.Tunnel, s.ClientAffinity, s.Drained, s.Switching,
		s.CheckLocal, s.Audit, s.NoDirect, s.PerRequest, s.OwnPods, s.Imported == nil, s.Pods == nil)
}

var seed = maphash.MakeSeed()

// hashOf adds the values of a list to an earlier hash.
func hashOf[T comparable](before uint32, list ...T) uint32 {
	for _, v := range list {
		before = 31*before + uint32(maphash.Comparable(seed, v))
	}
	return before
}
