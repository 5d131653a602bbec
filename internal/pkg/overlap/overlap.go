// Package overlap protects endpoints that two EndpointSlices of one Service list for a while.
//
// Isthmus adds an endpoint to its new slice before it leaves the old one, which is right for kube-proxy. Cilium, from 1.18 to at least
// 1.20, deletes a backend as soon as it leaves any slice, and restores it only when the other slice is written again. So the watcher and
// `isthmus failover disable` cause such a write. The package says when and how, and sends no request.
package overlap

import (
	"fmt"
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"
)

// annotation has no meaning. Any new value makes the API server send the slice to its readers.
const annotation = "isthmus.dev/rewritten"

// Patch returns a JSON merge patch that has a slice written again.
func Patch(now time.Time) []byte {
	return fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %q}}}`, annotation, now.UTC().Format(time.RFC3339Nano))
}

// Ends reports whether the change of a slice removes an endpoint that another one still lists. after is nil for a deletion. Readiness
// and the names of ports make no difference to Cilium.
func Ends(before, after, other *discoveryv1.EndpointSlice) bool {
	if len(other.Endpoints) == 0 {
		return false
	}

	addresses := common(addressesOf(before), addressesOf(other))
	ports := common(portsOf(before), portsOf(other))
	remaining := 0
	if after != nil {
		remaining = len(common(addresses, addressesOf(after))) * len(common(ports, portsOf(after)))
	}
	return remaining < len(addresses)*len(ports)
}

type port struct {
	number   int32
	protocol corev1.Protocol
}

func portsOf(slice *discoveryv1.EndpointSlice) map[port]bool {
	all := map[port]bool{}
	for _, p := range slice.Ports {
		all[port{ptr.Deref(p.Port, 0), ptr.Deref(p.Protocol, corev1.ProtocolTCP)}] = true
	}
	return all
}

func addressesOf(slice *discoveryv1.EndpointSlice) map[string]bool {
	all := map[string]bool{}
	for _, e := range slice.Endpoints {
		for _, address := range e.Addresses {
			all[address] = true
		}
	}
	return all
}

func common[T comparable](a, b map[T]bool) map[T]bool {
	both := maps.Clone(a)
	maps.DeleteFunc(both, func(one T, _ bool) bool { return !b[one] })
	return both
}
