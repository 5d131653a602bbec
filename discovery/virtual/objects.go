package virtual

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
)

// manager is the managed-by label of the slices. Kubernetes' own controllers leave them alone.
const manager = "isthmus.dev"

// localTunnel is what objects that forward to the local tunnel need besides the plan.
type localTunnel struct {
	slices    []*discoveryv1.EndpointSlice // of its Pods
	numbers   map[port]uint16              // where it listens for the ports
	addresses map[discovery.Key][]string   // of virtual IPs, such as those of members
}

// Objects returns the Service of a virtual IP and its EndpointSlices, nil if the service has no
// port. They are in the given namespace, or in the service's if the plan is a standard one. pods are
// the slices of the local Service.
func (p *Plan) Objects(namespace string, pods []*discoveryv1.EndpointSlice) (*corev1.Service, []*discoveryv1.EndpointSlice) {
	return p.render(namespace, pods, localTunnel{})
}

func (p *Plan) render(namespace string, pods []*discoveryv1.EndpointSlice, tunnel localTunnel) (*corev1.Service, []*discoveryv1.EndpointSlice) {
	if len(p.ports) == 0 {
		return nil, nil
	}
	if p.imported != nil {
		namespace = p.imported.Namespace
	}
	svc := &corev1.Service{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Service"},
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: Name(p.service)},
		// Clients are given only the families in which there are gateways.
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeClusterIP, IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack), SessionAffinity: corev1.ServiceAffinityNone,
		},
	}
	if p.affinity {
		svc.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	}
	if p.imported != nil {
		svc.Spec.SessionAffinity, svc.Spec.SessionAffinityConfig = p.imported.Spec.SessionAffinity, p.imported.Spec.SessionAffinityConfig
	}
	for _, at := range p.ports {
		o := corev1.ServicePort{Name: p.name(at), Protocol: at.kubernetes(), Port: int32(at.number), TargetPort: intstr.FromInt32(int32(tunnel.numbers[at]))}
		// Istio would wait for the client's first bytes to detect the protocol, also if the server speaks first. Standard Services
		// have the exported port names, and may be backends of HTTPRoutes.
		if at.protocol == discovery.TCP && p.imported == nil {
			o.AppProtocol = new("tcp")
		}
		svc.Spec.Ports = append(svc.Spec.Ports, o)
	}
	var out []*discoveryv1.EndpointSlice
	for _, r := range p.routes {
		out = append(out, p.gatewaySlice(svc, &r))
	}
	if p.pods != nil {
		for _, slice := range preferServing(pods) {
			out = append(out, p.podSlice(svc, slice))
		}
	}
	if !p.viaTunnel {
		return svc, separateReaders(out)
	}
	members := p.memberSlices(svc, tunnel.addresses)
	if len(p.tunnelPorts) > 0 {
		for _, slice := range tunnel.slices {
			out = append(out, p.tunnelSlice(svc, slice, tunnel.numbers, len(members) == 0))
		}
	}
	return svc, append(separateReaders(out), members...)
}

// separateReaders gives the readers of the Multi-Cluster Services API copies of their own, because istiod skips any slice with their
// label. The original keeps the traffic: kube-proxy would never notice that a slice has lost the label of its Service.
func separateReaders(all []*discoveryv1.EndpointSlice) (out []*discoveryv1.EndpointSlice) {
	for _, slice := range all {
		if slice.Labels[mcsv1beta1.LabelServiceName] != "" {
			forMCS := slice.DeepCopy()
			forMCS.Name += "-mcs"
			forMCS.Labels[corev1.IsHeadlessService] = "" // or kube-proxy logs an error for each change
			delete(forMCS.Labels, discoveryv1.LabelServiceName)
			delete(slice.Labels, mcsv1beta1.LabelServiceName)
			out = append(out, forMCS)
		}
		out = append(out, slice)
	}
	return out
}

// Name returns the name of a service's objects. It begins with a letter, as a Service's has to, and
// ends with a hash, because two services may have the same text before it. Keys of members have more dots.
func Name(service discovery.Key) string {
	namespace, name := service.Split()
	text, hash := "vip-"+name+"-"+strings.ReplaceAll(namespace, ".", "-"), "-"+shortHash(string(service))
	return text[:min(len(text), discovery.MaxLabel-len(hash))] + hash
}

func shortHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:5])
}

func emptySlice(namespace, name, service string, family discoveryv1.AddressType) *discoveryv1.EndpointSlice {
	return &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: namespace, Name: name,
			Labels: map[string]string{discoveryv1.LabelServiceName: service, discoveryv1.LabelManagedBy: manager},
		},
		AddressType: family,
	}
}

func (p *Plan) newSlice(svc *corev1.Service, cluster, suffix string, family discoveryv1.AddressType) *discoveryv1.EndpointSlice {
	slice := emptySlice(svc.Namespace, svc.Name+"-"+suffix, svc.Name, family)
	if p.imported != nil {
		slice.Labels[mcsv1beta1.LabelServiceName], slice.Labels[mcsv1beta1.LabelSourceCluster] = p.imported.Name, cluster
	}
	return slice
}

// gatewaySlice returns the slice for the gateways of one cluster. A cluster that is out has none: with
// `ready: false` alone, kube-proxy would keep sending UDP there.
func (p *Plan) gatewaySlice(svc *corev1.Service, r *gatewayRoute) *discoveryv1.EndpointSlice {
	family := discoveryv1.AddressTypeIPv4
	if r.v6 {
		family = discoveryv1.AddressTypeIPv6
	}
	slice := p.newSlice(svc, r.cluster, r.cluster+"-"+strings.ToLower(string(family)), family)
	for _, at := range p.ports {
		if to := r.ports[at]; to != 0 {
			slice.Ports = append(slice.Ports, p.slicePort(at, int32(to)))
		}
	}
	for _, addr := range r.addrs {
		endpoint := discoveryv1.Endpoint{
			Addresses: []string{addr}, Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true)},
		}
		if host := cmp.Or(p.hosts[member{r.cluster, addr}], p.hosts[member{r.cluster, anyAddr}]); host != "" {
			endpoint.Hostname = &host
		}
		slice.Endpoints = append(slice.Endpoints, endpoint)
	}
	return slice
}

func (p *Plan) slicePort(at port, to int32) discoveryv1.EndpointPort {
	return discoveryv1.EndpointPort{Name: new(p.name(at)), Protocol: new(at.kubernetes()), Port: new(to)}
}

// tunnelSlice returns a copy of a slice of the local tunnel, with our ports. So a rolling update of the tunnel looks to
// clients as it does behind any Service. Readers of the Multi-Cluster Services API see it if no slice names members.
func (p *Plan) tunnelSlice(svc *corev1.Service, of *discoveryv1.EndpointSlice, numbers map[port]uint16, visible bool) *discoveryv1.EndpointSlice {
	slice := p.newSlice(svc, p.local, "tunnel-"+shortHash(of.Name), of.AddressType)
	if !visible {
		delete(slice.Labels, mcsv1beta1.LabelServiceName)
		delete(slice.Labels, mcsv1beta1.LabelSourceCluster)
	}
	slice.Endpoints = slices.Clone(of.Endpoints)
	for i := range slice.Endpoints {
		slice.Endpoints[i].TargetRef = nil // it may be in another namespace
	}
	for _, at := range p.tunnelPorts {
		if number := numbers[at]; number != 0 {
			slice.Ports = append(slice.Ports, p.slicePort(at, int32(number)))
		}
	}
	return slice
}

// memberSlices returns slices that name the ready members of a headless service, each with the address by which clients reach it: its
// virtual IP, or its own in the local cluster. They are for readers of the Multi-Cluster Services API. Without the label of a Service,
// kube-proxy leaves them alone.
func (p *Plan) memberSlices(svc *corev1.Service, addresses map[discovery.Key][]string) (out []*discoveryv1.EndpointSlice) {
	byMember := func(x, y member) int { return cmp.Or(cmp.Compare(x.cluster, y.cluster), cmp.Compare(x.addr, y.addr)) }
	for _, m := range slices.SortedFunc(maps.Keys(p.hosts), byMember) {
		host := p.hosts[m]
		ips := addresses[answer.MemberKey(host, m.cluster, p.service)]
		switch local := m.cluster == p.local; {
		case local && (p.pods != nil || m.addr == anyAddr): // podSlice has them
			continue
		case local:
			ips = []string{m.addr}
		}
		for _, ip := range ips {
			family := discoveryv1.AddressTypeIPv4
			if strings.Contains(ip, ":") {
				family = discoveryv1.AddressTypeIPv6
			}
			i := slices.IndexFunc(out, func(s *discoveryv1.EndpointSlice) bool {
				return s.AddressType == family && s.Labels[mcsv1beta1.LabelSourceCluster] == m.cluster
			})
			if i < 0 {
				i = len(out)
				slice := p.newSlice(svc, m.cluster, m.cluster+"-members-"+strings.ToLower(string(family)), family)
				delete(slice.Labels, discoveryv1.LabelServiceName)
				for _, at := range p.ports {
					slice.Ports = append(slice.Ports, p.slicePort(at, int32(at.number)))
				}
				out = append(out, slice)
			}
			if !slices.ContainsFunc(out[i].Endpoints, func(e discoveryv1.Endpoint) bool { return e.Addresses[0] == ip }) {
				out[i].Endpoints = append(out[i].Endpoints, discoveryv1.Endpoint{
					Addresses: []string{ip}, Hostname: &host, Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true)},
				})
			}
		}
	}
	return out
}

// preferServing returns slices in which only serving endpoints are ready, if there are any. With publishNotReadyAddresses, all are.
func preferServing(all []*discoveryv1.EndpointSlice) []*discoveryv1.EndpointSlice {
	serving := func(e discoveryv1.Endpoint) bool { return e.Conditions.Serving == nil || *e.Conditions.Serving }
	if !slices.ContainsFunc(all, func(s *discoveryv1.EndpointSlice) bool { return slices.ContainsFunc(s.Endpoints, serving) }) {
		return all
	}
	out := make([]*discoveryv1.EndpointSlice, len(all))
	for i, slice := range all {
		out[i] = slice.DeepCopy()
		for j, e := range slice.Endpoints {
			if !serving(e) {
				out[i].Endpoints[j].Conditions.Ready = new(false)
			}
		}
	}
	return out
}

// podSlice returns a copy of a slice of the local Service, with the names of our ports. So a
// rolling update looks to clients as it does behind that Service.
func (p *Plan) podSlice(svc *corev1.Service, of *discoveryv1.EndpointSlice) *discoveryv1.EndpointSlice {
	slice := p.newSlice(svc, p.local, shortHash(of.Name), of.AddressType)
	slice.Endpoints = of.Endpoints
	for _, at := range p.ports {
		name, has := p.pods[at]
		for _, o := range of.Ports {
			if has && o.Port != nil && (o.Name == nil && name == "" || o.Name != nil && *o.Name == name) {
				slice.Ports = append(slice.Ports, p.slicePort(at, *o.Port))
				break
			}
		}
	}
	return slice
}
