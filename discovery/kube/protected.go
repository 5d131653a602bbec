package kube

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/nodes"
)

// holder describes the owner of an address, for messages.
type holder string

const (
	heldByTunnel  holder = "a Pod of the tunnel"
	heldByService holder = "a ClusterIP or virtual IP"
	heldByNode    holder = "the address of a node"
)

// addressBook has the addresses that tenants' endpoints are checked against. No tenant can write the objects that it comes from,
// except for Services, whose ClusterIPs the API server confines to its range.
type addressBook struct {
	holders map[netip.Addr]holder
	// podCIDRsUsed reports that Pods get their addresses from the podCIDRs of their nodes. Some network plugins, such as Calico,
	// ignore that field. The tunnel's Pods show which is the case.
	podCIDRsUsed bool
	// podCIDRs include those of deleted nodes, whose Pods stay in EndpointSlices for a while.
	podCIDRs []netip.Prefix
}

func (w *controller) tunnelPods() cache.ObjectName {
	return cache.NewObjectName(w.source.cfg.Namespace, nodes.TunnelService)
}

// protected implements export.Options.Protected.
func (w *controller) protected(a netip.Addr) string {
	if h := w.addresses.holders[a]; h == heldByTunnel || h == heldByService {
		return string(h)
	}
	if contains(w.options.ServiceCIDRs, a) {
		return string(heldByService)
	}
	return ""
}

// notPod implements export.Options.NotPod.
func (w *controller) notPod(a netip.Addr) string {
	if w.addresses.holders[a] == heldByNode {
		return string(heldByNode)
	}
	if w.addresses.podCIDRsUsed && !contains(w.addresses.podCIDRs, a) {
		return "outside the Pod network"
	}
	return ""
}

func contains(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// readAddresses builds the address book.
func (w *controller) readAddresses() addressBook {
	book := addressBook{holders: map[netip.Addr]holder{}, podCIDRs: export.Networks(slices.Concat(w.addresses.podCIDRs, w.options.PodCIDRs))}
	for _, node := range filterByType[*corev1.Node](w.kinds.nodes.List()) {
		for _, at := range node.Status.Addresses {
			if a, err := netip.ParseAddr(at.Address); err == nil { // some are host names
				book.holders[a.Unmap()] = heldByNode
			}
		}
	}
	if len(w.options.ServiceCIDRs) == 0 {
		for _, p := range w.clusterIPs() {
			book.holders[p.Addr()] = heldByService
		}
	}
	pods, inside := 0, 0
	for _, slice := range listByIndex[*discoveryv1.EndpointSlice](w.kinds.slices, byService, w.tunnelPods().String()) {
		for _, e := range slice.Endpoints {
			a := mirror.EndpointAddr(e)
			if !a.IsValid() {
				continue
			}
			book.holders[a] = heldByTunnel
			if pods++; e.NodeName != nil && contains(export.PodNetworks([]*corev1.Node{w.kinds.node(*e.NodeName)}), a) {
				inside++
			}
		}
	}
	book.podCIDRsUsed = pods > 0 && inside == pods
	return book
}

// syncAddresses updates the address book and enqueues the affected services: an endpoint may have been written before the tunnel or a
// Service got its address.
func (w *controller) syncAddresses() {
	if w.options.Folder {
		return
	}
	before, now := w.addresses, w.readAddresses()
	w.addresses = now
	if before.podCIDRsUsed != now.podCIDRsUsed {
		w.enqueueExported()
	}
	if before.holders == nil || maps.Equal(before.holders, now.holders) { // the first batch has all services
		return
	}
	changed := func(e discoveryv1.Endpoint) bool {
		a := mirror.EndpointAddr(e)
		return before.holders[a] != now.holders[a]
	}
	for _, slice := range filterByType[*discoveryv1.EndpointSlice](w.kinds.slices.List()) {
		if namespace, name := export.Owner(slice); name != "" && slices.ContainsFunc(slice.Endpoints, changed) {
			w.queue.Add(serviceItem(cache.NewObjectName(namespace, name)))
		}
	}
	for _, e := range filterByType[*export.ServiceEntry](w.kinds.entries.List()) {
		w.kinds.entryChanged(e)
	}
}

// optionsFor returns the options for the services of a namespace. The watcher's own is the administrator's.
func (w *controller) optionsFor(namespace string) export.Options {
	o := w.options
	if namespace != w.source.cfg.Namespace {
		o.Protected, o.NotPod = w.protected, w.notPod
		o.IsTunnel = func(a netip.Addr) bool { return w.addresses.holders[a] == heldByTunnel }
	}
	return o
}
