package watcher

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/status/agents"
)

// The watcher finds the other Pods of Isthmus in the EndpointSlices of these Services, in its own namespace.
// The methods belong to virtualIPs because it has the Kubernetes objects: v.local, which is nil without an API server.
const (
	agentService  = "isthmus-dns"
	tunnelService = "isthmus-tunnel"
)

// agents returns the ready DNS agents, ordered by address.
func (v *virtualIPs) agents() (all []agents.Agent) {
	for addr, e := range v.ownPods(agentService, "dns") {
		if ptr.Deref(e.Conditions.Ready, true) {
			all = append(all, agents.Agent{Node: ptr.Deref(e.NodeName, addr.Addr().String()), Addr: addr})
		}
	}
	slices.SortFunc(all, func(a, b agents.Agent) int { return a.Addr.Compare(b.Addr) })
	return all
}

// tunnels returns the HTTP addresses of the tunnel Pods that are ready or draining. It returns nil only without Kubernetes.
func (v *virtualIPs) tunnels() []netip.AddrPort {
	if v.local == nil {
		return nil
	}

	all := []netip.AddrPort{}
	for addr, e := range v.ownPods(tunnelService, "http") {
		if ptr.Deref(e.Conditions.Serving, true) {
			all = append(all, addr)
		}
	}
	return all
}

// hasTunnelService reports whether a tunnel is installed in Kubernetes.
func (v *virtualIPs) hasTunnelService() bool {
	return v.local != nil && v.local.Service(discovery.MakeKey(v.namespace, tunnelService)) != nil
}

// ownPods yields each endpoint of one of Isthmus's Services once, with the address of a port.
func (v *virtualIPs) ownPods(service, port string) iter.Seq2[netip.AddrPort, discoveryv1.Endpoint] {
	found := v.local.Slices(discovery.MakeKey(v.namespace, service))
	// Dual-stack Pods are in slices of both families. Only the first family is used, and sorting keeps it the same.
	slices.SortFunc(found, func(a, b *discoveryv1.EndpointSlice) int { return cmp.Compare(a.AddressType, b.AddressType) })
	isPort := func(p discoveryv1.EndpointPort) bool { return ptr.Deref(p.Name, "") == port && p.Port != nil }

	return func(yield func(netip.AddrPort, discoveryv1.Endpoint) bool) {
		for _, slice := range found {
			i := slices.IndexFunc(slice.Ports, isPort)
			if i < 0 || slice.AddressType != found[0].AddressType {
				continue
			}
			for _, e := range slice.Endpoints {
				addr, err := netip.ParseAddr(cmp.Or(e.Addresses...))
				if err == nil && !yield(netip.AddrPortFrom(addr, uint16(*slice.Ports[i].Port)), e) {
					return
				}
			}
		}
	}
}

// isListed reports whether the tunnel Pod with these addresses is a ready endpoint of an importing Service or a
// virtual IP. A terminating tunnel Pod queries this, to keep serving while clients are sent to it. known is false
// until the source has read the cluster.
func (v *virtualIPs) isListed(addrs []netip.Addr) (listed, known bool) {
	if v.local == nil {
		return false, true
	}

	all := v.local.ImportSlices()
	// A virtual IP is a Service that the watcher has created, under one of these two settings of watcher.yaml.
	for _, setting := range []string{virtualSetting, mcsSetting} {
		created := v.local.CreatedServices(setting)
		if created == nil {
			return false, false
		}
		for _, svc := range created {
			all = append(all, v.local.Slices(discovery.MakeKey(svc.Namespace, svc.Name))...)
		}
	}

	isPodsAddress := func(text string) bool {
		addr, _ := netip.ParseAddr(text) // the zero value is no Pod's
		return slices.Contains(addrs, addr)
	}
	listsPod := func(slice *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
			return ptr.Deref(e.Conditions.Ready, true) && slices.ContainsFunc(e.Addresses, isPodsAddress)
		})
	}
	return slices.ContainsFunc(all, listsPod), true
}
