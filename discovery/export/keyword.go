package export

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// The keywords of AnnotationGateway.
const (
	gatewayTunnel       = "tunnel"
	gatewayIngress      = "ingress" // the Ingresses and routes of the Service, whatever host names they are for
	gatewayLoadBalancer = "loadBalancer"
	gatewayNodePort     = "nodePort"
	gatewaySetPrefix    = "set:"
)

var gatewayKeywords = []string{gatewayTunnel, gatewayIngress, gatewayLoadBalancer, gatewayNodePort}

// parseKeyword returns the keyword that a value is, in any case and with any commas around it; "" if it is none.
func parseKeyword(text string) string {
	text = trimList(text)
	if i := slices.IndexFunc(gatewayKeywords, func(k string) bool { return strings.EqualFold(k, text) }); i >= 0 {
		return gatewayKeywords[i]
	}
	return ""
}

func trimList(text string) string { return strings.Trim(text, ", \t\r\n") }

// fromAnnotation uses the gateway that the owner names. An invalid annotation may have been meant to encrypt the traffic, so it
// leaves only the tunnel.
func fromAnnotation(in *serviceState, _ bool) (f gatewayResult) {
	text, given := in.Service.Annotations[AnnotationGateway]
	switch text = trimList(text); {
	case !given && !in.misplaced[AnnotationGateway]:
		return f
	case !given:
	case in.keyword == gatewayTunnel:
		return onlyTunnel(in)
	case in.keyword == gatewayIngress:
		if f = fromFrontends(in, false); !f.hasPath() {
			f.problem("annotation %s: no Ingress or route with an address points to the Service", word(AnnotationGateway))
		}
		f.final = f.pending && in.Opts.RequireTunnel
		return f
	case in.keyword != "":
		f = fromServiceType(in)
	case strings.HasPrefix(strings.ToLower(text), gatewaySetPrefix):
		name := strings.TrimSpace(text[len(gatewaySetPrefix):])
		if err := discovery.ValidLabel(name); err != nil {
			f.problem("annotation %s: set %.80q %v", word(AnnotationGateway), name, err)
		} else {
			f.set = name
		}
	default:
		f = fromAddresses(in, splitList(text))
	}
	if !f.hasPath() && !f.final {
		f.mergeNext(onlyTunnel(in))
		f.invalid = true
		f.note("annotation %s: until it is corrected, only the tunnel is used", word(AnnotationGateway))
	}
	return f
}

// fromServiceType uses the Service's own load balancer or node ports. While they have no address, no other source is used.
func fromServiceType(in *serviceState) (f gatewayResult) {
	switch kind := cmp.Or(in.Service.Spec.Type, corev1.ServiceTypeClusterIP); {
	case in.keyword == gatewayLoadBalancer && kind == corev1.ServiceTypeLoadBalancer:
		if f = fromLoadBalancer(in, false); !f.hasPath() {
			f.problem("annotation %s: %q: the load balancer has no address yet: check the Events of the Service", word(AnnotationGateway), in.keyword)
		}
		f.final = true
	case in.keyword == gatewayLoadBalancer:
		f.problem("annotation %s: %q needs a load balancer, and the type is %.80s: set type: LoadBalancer, or use %s", word(AnnotationGateway), in.keyword, kind, gatewayTunnel)
	case UsesNodes(in.Service):
		f = fromNodePort(in, false)
		f.final = true
	default:
		f.problem("annotation %s: %q needs a node port, and the Service has none: set type: NodePort, or use %s", word(AnnotationGateway), in.keyword, gatewayTunnel)
	}
	return f
}

// fromAddresses uses the valid elements of a list of addresses and host names, or none if one of them resembles a keyword.
func fromAddresses(in *serviceState, elements []string) (f gatewayResult) {
	for _, element := range elements {
		t, err := in.Opts.parseTarget(element)
		if err != nil {
			f.problem("annotation %s: %v", word(AnnotationGateway), err)
			continue
		}
		// A port or a trailing dot shows that a single label is meant as a host name.
		isWord := t.host != "" && t.host != "localhost" && !strings.ContainsAny(element, ".:")
		if !isWord && parseKeyword(t.host) == "" {
			f.gateways = append(f.gateways, t.gateway(discovery.GatewayStatic))
			continue
		}
		near := suggest.Nearest(t.host, gatewayKeywords)
		f.problem("annotation %s: %.80q is not a fully qualified host name: did you mean %q? Write one of %s or %sNAME, and nothing else",
			word(AnnotationGateway), element, cmp.Or(near, gatewayTunnel), strings.Join(gatewayKeywords, ", "), gatewaySetPrefix)
		if near != "" || len(elements) == 1 {
			return gatewayResult{report: f.report}
		}
	}
	if len(f.gateways) == 0 {
		f.problem("annotation %s: names no usable gateway", word(AnnotationGateway))
	}
	return f
}
