package virtual

import (
	"maps"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// A virtual IP that forwards only to the local tunnel selects its Pods. Kubernetes then maintains the endpoints, even while no
// watcher runs. For the others, the watcher writes EndpointSlices.

// maxSelectors bounds the virtual IPs with a selector. By default kube-controller-manager writes 20 EndpointSlices a second for the
// whole cluster, and a terminating tunnel Pod must leave all of them well within its 15 s of handover.
const maxSelectors = 100

// selectorMode says what the Service of a virtual IP selects.
type selectorMode int

const (
	noSelector selectorMode = iota
	selectTunnel
	// awaitTunnel selects the tunnel again, and keeps the watcher's slices until Kubernetes has filled its own. kube-proxy would
	// refuse connections in between, for up to a second.
	awaitTunnel
	// selectNothing replaces a selector that is no longer wanted. Without any, Kubernetes would leave its slices as they were.
	selectNothing
)

// labels returns the Service's selector, given that of the tunnel's Pods.
func (m selectorMode) labels(tunnel map[string]string) map[string]string {
	switch m {
	case selectTunnel, awaitTunnel:
		return tunnel
	case selectNothing:
		return map[string]string{"isthmus.dev/select": "nothing"}
	default:
		return nil
	}
}

// withSelectors returns the virtual IPs with their selectorMode. Only a new Service gets a selector, because older versions recreate
// one that has it, which would interrupt a rollback.
func withSelectors(w *World, found *inventory, numbered map[discovery.Key]vip) map[discovery.Key]vip {
	free := maxSelectors
	for _, x := range found.services {
		if x.Selector && !x.Standard {
			free--
		}
	}
	vips := make(map[discovery.Key]vip, len(numbered))
	for _, service := range slices.Sorted(maps.Keys(numbered)) { // so that all watchers find the same
		v := numbered[service]
		onlyTunnel := v.viaTunnel() && v.plan.pods == nil && len(v.numbers) == len(v.plan.ports) && len(w.TunnelSelector) > 0
		switch x, exists := found.services[service]; {
		case v.standard: // a selector does not reach into another namespace
			v.selector = noSelector
		case x.Selector && onlyTunnel && !x.Selects && (v.selector == selectNothing || v.selector == awaitTunnel):
			v.selector = awaitTunnel
		case x.Selector && onlyTunnel:
			v.selector = selectTunnel
		case x.Selector:
			v.selector = selectNothing
		case !exists && onlyTunnel && free > 0:
			v.selector, free = selectTunnel, free-1
		default:
			v.selector = noSelector
		}
		vips[service] = v
	}
	return vips
}
