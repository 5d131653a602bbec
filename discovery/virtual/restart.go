package virtual

import (
	"net"
	"slices"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// The results of a new watcher are final before it can miss a heartbeat, and before all ports have had their turn. Agents
// remember what was down meanwhile. A virtual IP has only its EndpointSlices to show what an earlier watcher has taken out.

// maxFirstPlanWait outlasts three missed heartbeats. The wait also delays new ports and priorities, and a first round may take long.
const maxFirstPlanWait = time.Minute

// mayWait reports whether the virtual IP has no plan yet, and has not waited too long for it.
func (v vip) mayWait(now time.Time) bool {
	return v.plan == nil && (v.waitingSince.IsZero() || now.Sub(v.waitingSince) < maxFirstPlanWait)
}

// mayUndoFailover reports whether a watcher's first plan for a virtual IP must wait, because it adds an address that may be dead.
// It never waits while the virtual IP forwards to anything but usable remote addresses.
func (w *World) mayUndoFailover(service discovery.Key, v vip) bool {
	if v.plan == nil || w.Slices == nil {
		return false
	}

	var current []string
	for _, slice := range w.Slices(service) {
		for _, endpoint := range slice.Endpoints {
			if len(endpoint.Addresses) == 0 || !isUsable(v.decision, endpoint.Addresses[0], slice.Ports) {
				return false
			}
			current = append(current, endpoint.Addresses[0])
		}
	}
	if len(current) == 0 {
		return false
	}

	isAdded := func(addr string) bool { return !slices.Contains(current, addr) }
	return slices.ContainsFunc(v.plan.routes, func(r gatewayRoute) bool {
		return w.isUndecided(r.cluster) && slices.ContainsFunc(r.addrs, isAdded)
	})
}

// isUndecided reports whether the watcher still awaits a cluster's first sign of life, or the first check of some port.
func (w *World) isUndecided(cluster string) bool {
	verdict := w.Gateways.Verdicts[cluster]
	if verdict == nil {
		return false
	}
	return verdict.Cluster == pathhealth.Undecided || verdict.IsFirstRound
}

// isUsable reports whether an address belongs to a remote cluster that is selected or stands by, and has all the ports open.
func isUsable(d *answer.Decision, addr string, ports []discoveryv1.EndpointPort) bool {
	ip := net.ParseIP(addr)
	for i, r := range d.Routes {
		mayServe := r.Reach != locality.ByService && d.All.Verdicts[i].Tier != locality.TierOut
		if mayServe && slices.ContainsFunc(slices.Concat(r.V4, r.V6), ip.Equal) {
			return areOpen(ports, &r, d.Entry.Candidates[i].Service)
		}
	}
	return false
}

func areOpen(ports []discoveryv1.EndpointPort, r *answer.Route, s *discovery.Service) bool {
	for _, listed := range ports {
		isListed := func(p discovery.Port) bool { return int32(r.Port(&p)) == *listed.Port }
		if listed.Port == nil || !slices.ContainsFunc(s.Ports, isListed) {
			return false
		}
	}
	return true
}
