package failover

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// plan has all that a Service's slices depend on, apart from its own endpoints. The zero value has no slices.
type plan struct {
	value    string
	families []corev1.IPFamily
	ports    []discoveryv1.EndpointPort // at the tunnel
	tunnel   map[discoveryv1.AddressType][]discoveryv1.Endpoint
	usable   bool // the tunnel may get connections
	draining bool // it had some within drainTime
}

// observation is what the existing slices of a Service say.
type observation struct {
	local, tunnel int  // ready endpoints, in the family that has more
	listed        bool // the tunnel is, in any state
	value         string
	ports         []discoveryv1.EndpointPort
}

func observe(all []*discoveryv1.EndpointSlice) (o observation) {
	local := map[discoveryv1.AddressType]int{}
	for _, slice := range all {
		ready := 0
		for _, e := range slice.Endpoints {
			if isReady(e) {
				ready++
			}
		}
		if !export.IsImportSlice(slice) {
			local[slice.AddressType] += ready
			o.local = max(o.local, local[slice.AddressType])
			continue
		}
		o.listed = o.listed || len(slice.Endpoints) > 0
		if o.tunnel, o.value = max(o.tunnel, ready), max(o.value, slice.Annotations[export.AnnotationImport]); ready > 0 {
			o.ports = slice.Ports
		}
	}
	return o
}

func isReady(e discoveryv1.Endpoint) bool { return ptr.Deref(e.Conditions.Ready, true) }

// tunnelEndpoints returns the tunnel's Pods that are ready or terminating. Each change is a write for every active Service, so the
// result omits what makes no difference. Without a targetRef, Istio's ambient mode uses the endpoints too.
func tunnelEndpoints(all []*discoveryv1.EndpointSlice) map[discoveryv1.AddressType][]discoveryv1.Endpoint {
	out, noneReady := map[discoveryv1.AddressType][]discoveryv1.Endpoint{}, observe(all).local == 0
	for _, slice := range all {
		for _, e := range slice.Endpoints {
			if ready := isReady(e); ready || ptr.Deref(e.Conditions.Terminating, false) {
				out[slice.AddressType] = append(out[slice.AddressType], endpoint(e.Addresses, ready, ready || noneReady && ptr.Deref(e.Conditions.Serving, true)))
			}
		}
	}
	for _, endpoints := range out {
		slices.SortFunc(endpoints, func(x, y discoveryv1.Endpoint) int { return slices.Compare(x.Addresses, y.Addresses) })
	}
	return out
}

// endpoint sets all conditions, because Traefik takes a missing one for false.
func endpoint(addresses []string, ready, serving bool) discoveryv1.Endpoint {
	return discoveryv1.Endpoint{Addresses: addresses, Conditions: discoveryv1.EndpointConditions{Ready: &ready, Serving: &serving, Terminating: new(!ready)}}
}

// planSlices returns the plan for a request, and a problem if it does not cover all ports.
func (r *round) planSlices(svc *corev1.Service, q request, seen observation, canServe bool) (p plan, problem string) {
	p = plan{value: q.value, families: svc.Spec.IPFamilies, tunnel: r.tunnel}
	if !r.ips.Known() { // the tunnel keeps its listeners meanwhile
		p.ports, p.usable = seen.ports, true
		return p, ""
	}
	e := r.Decider.Behind(q.key)
	if inUse := seen.tunnel > 0 && seen.value == q.value; e == nil || !r.ips.IsListening(q.key) && !inUse { // the listeners outlive a deleted virtual IP
		return p, ""
	}
	for _, port := range svc.Spec.Ports {
		if at := listenerFor(port, e, r.ips.Ports[q.key]); at != 0 {
			p.ports = append(p.ports, discoveryv1.EndpointPort{Name: &port.Name, Protocol: &port.Protocol, Port: new(int32(at))})
		} else if problem == "" {
			problem = fmt.Sprintf("port %d/%s does not fail over: export a TCP or UDP port with the same number or name in a remote cluster", port.Port, port.Protocol)
		}
	}
	for _, family := range p.families {
		if !slices.ContainsFunc(r.tunnel[discoveryv1.AddressType(family)], isReady) {
			problem = fmt.Sprintf("no Pod of the tunnel is ready for %s: check the Deployment isthmus-tunnel", family)
		}
	}
	// An export must list its Pods first, or connections from remote clusters could enter the tunnel again.
	exported := r.Table.Service(r.Cluster, discovery.MakeKey(svc.Namespace, svc.Name))
	safe := exported == nil || exported.Pods != nil || len(exported.ClusterIPs) == 0
	// Without endpoints of its own, nothing is gained by removing the tunnel, which refuses connections while no cluster can serve.
	p.usable = safe && (canServe || len(svc.Spec.Selector) == 0 && seen.local == 0)
	return p, problem
}

// listenerFor returns the tunnel's port for the exported port with the same number, or else with the same name. It returns 0 for none.
func listenerFor(port corev1.ServicePort, e *discovery.Entry, listeners []discovery.VirtualPort) uint16 {
	numbers := []uint16{uint16(port.Port)}
	for _, c := range e.Candidates {
		for _, exported := range c.Service.Ports {
			if exported.Name == port.Name {
				numbers = append(numbers, exported.Port)
			}
		}
	}
	for _, number := range numbers {
		for _, l := range listeners {
			if l.Port == number && strings.EqualFold(l.Protocol.String(), string(port.Protocol)) {
				return l.At
			}
		}
	}
	return 0
}

// Slices is the [kube.Maker] of Setting. It reads the Service's endpoints itself, so that a failover does not wait for Update.
func (c *Controller) Slices(service discovery.Key) (objects []kube.Object, known bool) {
	all := c.current()
	if all[service] == nil {
		return nil, all != nil
	}
	p, seen := &all[service].plan, observe(c.Source.Slices(service))
	active := p.usable && (seen.local == 0 || p.value == valueAlways)
	namespace, name := service.Split()
	for _, family := range p.families {
		slice := &discoveryv1.EndpointSlice{
			TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
			ObjectMeta: metav1.ObjectMeta{
				Namespace: namespace, Name: name + "-isthmus-" + strings.ToLower(string(family)), // ingress-nginx finds slices by this prefix
				Labels:      map[string]string{discoveryv1.LabelServiceName: name, discoveryv1.LabelManagedBy: export.ImportManager},
				Annotations: map[string]string{export.AnnotationImport: p.value},
			},
			AddressType: discoveryv1.AddressType(family),
		}
		if len(p.ports) > 0 && (active || p.draining) {
			slice.Ports, slice.Endpoints = p.ports, slices.Clone(p.tunnel[slice.AddressType])
			for i := 0; !active && i < len(slice.Endpoints); i++ {
				slice.Endpoints[i] = endpoint(slice.Endpoints[i].Addresses, false, false)
			}
		}
		objects = append(objects, slice)
	}
	return objects, true
}
