package simteams

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// target is the Service that a team changes.
type target struct {
	*service
	cluster *cluster
	name    string
}

// changes are what teams do. Each takes simulated time.
var changes = map[string]func(*simulation, target){
	"rolling update":       (*simulation).rollWithSurge,
	"StatefulSet update":   (*simulation).rollOneByOne,
	"Recreate rollout":     (*simulation).recreatePods,
	"crash":                (*simulation).crash,
	"scale to zero":        (*simulation).stopPods,
	"scale up":             (*simulation).startPod,
	"edit of the type":     (*simulation).editType,
	"edit of the ports":    (*simulation).editPorts,
	"address goes":         (*simulation).loseAddress,
	"address changes":      (*simulation).assignAddress,
	"address is passed on": (*simulation).passOnAddress,
	"re-creation":          (*simulation).recreate,
	"route is accepted":    (*simulation).acceptRoute,
	"route is rejected":    (*simulation).rejectRoute,
	"route status flaps":   (*simulation).flapRoute,
}

// gatewayChanges are those that also happen to a shared gateway.
var gatewayChanges = []string{"edit of the type", "edit of the type", "address goes", "address changes", "rolling update"}

// applyRandomChange usually changes a team's Service. Sometimes it changes nodes or a shared gateway, or creates a Service in a further
// cluster.
func (s *simulation) applyRandomChange() {
	for {
		c, name := oneOf(s.random, s.clusters...), oneOf(s.random, serviceNames...)
		choices := slices.Sorted(maps.Keys(changes))
		switch draw := s.random.IntN(8); {
		case draw == 0:
			oneOf(s.random, s.addNode, s.addNode, s.removeNode, s.toggleExclusion)(c)
			return
		case draw == 1 && c.sharedGateway != nil:
			name, choices = sharedGatewayName, gatewayChanges
		}

		if svc := c.services[name]; svc != nil {
			change := oneOf(s.random, choices...)
			s.tell("%s in %s: %s", name, c.name, change)
			changes[change](s, target{svc, c, name})
			return
		}
		if s.random.IntN(8) == 0 {
			s.create(c, name)
			return
		}
	}
}

// delay is how long a Pod takes to start or stop, or a controller to act.
func (s *simulation) delay() {
	s.wait(oneOf(s.random, tick, time.Second, 4*time.Second, 4*time.Second, 12*time.Second))
}

func (s *simulation) randomType() corev1.ServiceType {
	const balancer = corev1.ServiceTypeLoadBalancer // twice as often, because more can happen to it
	return oneOf(s.random, corev1.ServiceTypeClusterIP, corev1.ServiceTypeNodePort, balancer, balancer)
}

// create applies a manifest: the Service exists before its load balancer and its Pods.
func (s *simulation) create(c *cluster, name string) {
	svc := &service{
		isExported:    s.random.IntN(8) > 0,
		kind:          s.randomType(),
		ports:         []port{{name: "http", number: 80}},
		failoverDelay: oneOf(s.random, 0, 0, 0, 0, 0, 10*time.Second),
	}
	isHeadless := svc.kind == corev1.ServiceTypeClusterIP && s.random.IntN(4) == 0
	s.tell("%s in %s: created as %s; headless: %t, exported: %t, failover delay: %s, cluster has a tunnel: %t",
		name, c.name, svc.kind, isHeadless, svc.isExported, svc.failoverDelay, c.hasTunnel)

	s.edit(c, func() {
		if !isHeadless {
			svc.clusterIP = c.privateAddr()
		}
		c.services[name] = svc
		c.assignNodePorts(svc)
	})
	s.assignAddress(target{svc, c, name})
	if s.random.IntN(3) == 0 {
		s.acceptRoute(target{svc, c, name})
	}
	for range oneOf(s.random, 0, 1, 1, 1, 2) {
		s.startPod(target{svc, c, name})
	}
}

func (s *simulation) recreate(to target) {
	s.edit(to.cluster, func() { delete(to.cluster.services, to.name) })
	s.delay()
	s.create(to.cluster, to.name)
}

func (s *simulation) startPod(to target) {
	s.startPodOn(to, oneOf(s.random, to.cluster.presentNodes()...))
}

func (s *simulation) startPodOn(to target, node int) {
	s.edit(to.cluster, func() {
		to.pods = append(to.pods, pod{addr: to.cluster.privateAddr(), node: node})
	})
	s.delay()
	s.edit(to.cluster, func() { to.pods[len(to.pods)-1].phase = ready })
}

// stopOldest terminates the oldest Pods together.
func (s *simulation) stopOldest(to target, count int) {
	s.setPhase(to, count, terminating)
	s.delay()
	s.edit(to.cluster, func() { to.pods = to.pods[count:] })
}

func (s *simulation) setPhase(to target, count int, next phase) {
	s.edit(to.cluster, func() {
		for i := range count {
			to.pods[i].phase = next
		}
	})
}

func (s *simulation) stopPods(to target) { s.stopOldest(to, len(to.pods)) }

func (s *simulation) rollWithSurge(to target) {
	for range len(to.pods) {
		s.startPod(to)
		s.stopOldest(to, 1)
	}
}

func (s *simulation) rollOneByOne(to target) {
	for range len(to.pods) {
		s.stopOldest(to, 1)
		s.startPod(to)
	}
}

func (s *simulation) recreatePods(to target) {
	replicas := len(to.pods)
	s.stopPods(to)
	s.delay()
	for range replicas {
		s.startPod(to)
	}
}

func (s *simulation) crash(to target) {
	s.setPhase(to, len(to.pods), starting)
	s.pause()
	s.setPhase(to, len(to.pods), ready)
}

func (s *simulation) editType(to target) {
	kind := s.randomType()
	if to.isHeadless() || kind == to.kind {
		return
	}

	s.tell("it is now a %s", kind)
	s.edit(to.cluster, func() {
		to.kind = kind
		to.balancer = netip.Addr{}
		to.cluster.assignNodePorts(to.service)
	})
	s.assignAddress(to)
}

func (s *simulation) editPorts(to target) {
	s.edit(to.cluster, func() {
		first := to.ports[0]
		to.ports = oneOf(s.random,
			[]port{first},
			[]port{first, {name: "admin", number: 9000}},
			[]port{{name: oneOf(s.random, "http", "web"), number: first.number, node: first.node}},
			[]port{{name: first.name, number: oneOf[uint16](s.random, 80, 8080), node: first.node}},
		)
		to.cluster.assignNodePorts(to.service)
	})
	s.tell("its ports are %v", to.ports)
}

func (s *simulation) loseAddress(to target) {
	s.edit(to.cluster, func() { to.balancer = netip.Addr{} })
}

// assignAddress gives a load balancer an address, which differs from its present one.
func (s *simulation) assignAddress(to target) {
	if to.kind != corev1.ServiceTypeLoadBalancer {
		return
	}

	s.delay()
	s.edit(to.cluster, func() { to.balancer = to.cluster.freeBalancerAddr(to.balancer) })
	s.tell("%s in %s has the address %s", to.name, to.cluster.name, to.balancer)
}

// setRoute gives a Service a route with a status. A Gateway has no address of a headless Service to forward to.
func (s *simulation) setRoute(to target, status routeStatus) {
	if !to.isHeadless() {
		s.edit(to.cluster, func() { to.route = status })
	}
}

func (s *simulation) acceptRoute(to target) {
	if to.route == noRoute {
		s.tell("%s in %s gets a route", to.name, to.cluster.name)
		s.setRoute(to, pending)
		s.delay()
	}
	s.setRoute(to, accepted)
}

func (s *simulation) rejectRoute(to target) {
	s.acceptRoute(to)
	s.delay()
	s.tell("its Gateway rejects the route")
	s.setRoute(to, rejected)
}

func (s *simulation) flapRoute(to target) {
	if before := to.route; before != noRoute {
		s.setRoute(to, pending)
		s.delay()
		s.setRoute(to, before)
	}
}

// passOnAddress moves the address of a load balancer to the cluster's other Service, as when a pinned address is reassigned.
func (s *simulation) passOnAddress(from target) {
	addr, c := from.balancer, from.cluster
	if !addr.IsValid() {
		return
	}
	s.loseAddress(from)
	s.wait(oneOf(s.random, 0, time.Second, 20*time.Second))

	for name, other := range c.services {
		if name == from.name || name == sharedGatewayName || other.isHeadless() {
			continue
		}
		s.tell("%s in %s is a LoadBalancer with the address %s", name, c.name, addr)
		s.edit(c, func() {
			other.kind = corev1.ServiceTypeLoadBalancer
			other.balancer = addr
			c.assignNodePorts(other)
		})
	}
}
