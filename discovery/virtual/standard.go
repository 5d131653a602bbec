package virtual

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Standard returns the plan as the Multi-Cluster Services API wants it (KEP-1645): in the service's own
// namespace, with a ServiceImport, and with the names that the service's ports have. If clusters
// disagree about the service, the oldest export wins.
func (p *Plan) Standard(e *discovery.Entry) *Plan {
	out, first := *p, slices.MinFunc(e.Candidates, discovery.ByAge).Service
	extra := cmp.Or(first.Imported, &discovery.Imported{})
	in := &mcsv1beta1.ServiceImport{
		TypeMeta:   metav1.TypeMeta{APIVersion: mcsv1beta1.GroupVersion.String(), Kind: mcsv1beta1.ServiceImportKindName},
		ObjectMeta: metav1.ObjectMeta{Namespace: first.Namespace, Name: first.Name, Labels: extra.Labels, Annotations: extra.Annotations},
		Spec: mcsv1beta1.ServiceImportSpec{
			Type: mcsv1beta1.ClusterSetIP, Ports: []mcsv1beta1.ServicePort{}, SessionAffinity: corev1.ServiceAffinityNone,
			InternalTrafficPolicy: new(corev1.ServiceInternalTrafficPolicyCluster),
		},
		Status: mcsv1beta1.ServiceImportStatus{
			EndpointSliceObjects: mcsv1beta1.EndpointSliceObjectsPresent,
			// It is created when its Service has an address. So it is never pending.
			Conditions: []metav1.Condition{{
				Type: string(mcsv1beta1.ServiceImportConditionReady), Status: metav1.ConditionTrue,
				Reason: string(mcsv1beta1.ServiceImportReasonReady), Message: "clients reach the clusters that export the service",
			}},
		},
	}
	if first.ClientAffinity {
		in.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
		timeout := cmp.Or(int32(extra.AffinitySeconds), corev1.DefaultClientIPServiceAffinitySeconds)
		in.Spec.SessionAffinityConfig = &corev1.SessionAffinityConfig{ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: &timeout}}
	}
	if extra.LocalTraffic {
		in.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyLocal)
	}
	if extra.TrafficDistribution != "" {
		in.Spec.TrafficDistribution = new(extra.TrafficDistribution)
	}
	if first.Kind == discovery.KindHeadless {
		in.Spec.Type = mcsv1beta1.Headless
		for _, c := range e.Candidates {
			for _, member := range c.Service.Endpoints {
				in.Spec.IPFamilies = append(in.Spec.IPFamilies, familyOf(member.Addr))
			}
		}
		slices.Sort(in.Spec.IPFamilies)
		in.Spec.IPFamilies = slices.Compact(in.Spec.IPFamilies)
		out.hosts = hosts(e)
	}
	for _, c := range e.Candidates {
		in.Status.Clusters = append(in.Status.Clusters, mcsv1beta1.ClusterStatus{Cluster: c.Cluster})
	}
	out.imported, out.names = in, map[port]string{}
	for _, o := range e.Ports() {
		at := port{o.Protocol, o.Port}
		if !slices.Contains(p.ports, at) {
			continue // beyond the most that a slice may have
		}
		taken := slices.ContainsFunc(p.ports, func(x port) bool { return x != at && x.String() == o.Name })
		if len(p.ports) == 1 || o.Name != "" && !taken { // several ports must have names, and different ones
			out.names[at] = o.Name
		}
		imported := mcsv1beta1.ServicePort{Name: out.name(at), Protocol: at.kubernetes(), Port: int32(at.number)}
		if o.AppProtocol != "" {
			imported.AppProtocol = new(o.AppProtocol)
		}
		in.Spec.Ports = append(in.Spec.Ports, imported)
	}
	return &out
}

// IsStandard reports whether it is a plan for the service's own namespace.
func (p *Plan) IsStandard() bool { return p.imported != nil }

// name returns a port's name. EndpointSlices must have the ServiceImport's.
func (p *Plan) name(at port) string {
	if name, known := p.names[at]; known {
		return name
	}
	return at.String()
}

// member is the address of one endpoint: its own, or any of a gateway that has no other endpoint.
type member struct{ cluster, addr string }

// anyAddr stands for all addresses of a cluster's gateways.
const anyAddr = ""

// hosts returns the host names of endpoints. CoreDNS makes names of them, which must not resolve to
// another endpoint. So behind a gateway only the endpoint that is alone has one.
func hosts(e *discovery.Entry) map[member]string {
	names := map[member]string{}
	for _, c := range e.Candidates {
		for _, o := range c.Service.Endpoints {
			if !o.Ready || o.Hostname == "" {
				continue
			}
			names[member{c.Cluster, o.Addr.String()}] = o.Hostname
			if c.Service.Ready() == 1 {
				names[member{c.Cluster, anyAddr}] = o.Hostname
			}
		}
	}
	return names
}

func familyOf(addr netip.Addr) corev1.IPFamily {
	if addr.Is4() {
		return corev1.IPv4Protocol
	}
	return corev1.IPv6Protocol
}

// Import returns the ServiceImport of a standard plan whose Service has the given addresses. It is nil
// for any other plan, and as long as there is no address.
func (p *Plan) Import(ips []string) *mcsv1beta1.ServiceImport {
	if p.imported == nil || len(ips) == 0 && p.imported.Spec.Type != mcsv1beta1.Headless {
		return nil
	}
	in := p.imported.DeepCopy()
	for _, ip := range ips {
		addr, err := netip.ParseAddr(ip)
		switch {
		case err != nil:
		case in.Spec.Type != mcsv1beta1.Headless:
			in.Spec.IPs = append(in.Spec.IPs, ip)
			in.Spec.IPFamilies = append(in.Spec.IPFamilies, familyOf(addr))
		case len(in.Spec.IPFamilies) == 0:
			// No Pod has an address yet, and records lack the exported Service's families. Until then it gets the default of
			// any Service: the local cluster's primary family, which is that of the first address.
			in.Spec.IPFamilies = []corev1.IPFamily{familyOf(addr)}
		}
	}
	return in
}
