package export

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file routes a Service through the tunnel, Isthmus's proxy that carries traffic between clusters over mutual TLS.
// The alternative is a gateway such as a load balancer, whose traffic Isthmus does not encrypt. fromTunnel and
// fromRequiredTunnel are two of the gatewaySources in gateway.go, which find the path to a Service. addTunnelFields puts
// the tunnel's settings into the record that the cluster publishes.

// reasonHostNames is why a service is not exported that must use the tunnel and can't.
const reasonHostNames = "it must use the tunnel, which can't connect to host names: give the endpoints addresses, " +
	"or list the hosts in annotation " + AnnotationGateway + " to let clients connect directly, without encryption"

// fromTunnel uses the tunnel for a Service without a gateway, if the configuration selects that. This includes a Service
// whose load balancer or Ingress is still waiting for an address.
func fromTunnel(in *serviceState) gatewayResult {
	isOutsideMesh := in.entry != nil && in.entry.Spec.Location != meshInternal // an Istio ServiceEntry with MESH_EXTERNAL
	if !in.Opts.Expose.Tunnel || isOutsideMesh {
		return gatewayResult{}
	}
	return throughTunnel(in)
}

// fromRequiredTunnel uses the tunnel before all plaintext gateways, if the configuration or the client rules require it.
func fromRequiredTunnel(in *serviceState) gatewayResult {
	if !in.requiresTunnel() {
		return gatewayResult{}
	}
	return onlyTunnel(in)
}

func (in *serviceState) requiresTunnel() bool { return in.Opts.RequireTunnel || in.hasTunnelRules }

// onlyTunnel uses the tunnel or nothing. A service whose endpoints have host names is not exported. Any other record names the
// tunnel even if the tunnel can carry none of its traffic, because remote clusters would use the cluster's default gateways for a
// record without a path.
func onlyTunnel(in *serviceState) gatewayResult {
	if in.hasHostEndpoints() {
		return gatewayResult{isFinal: true, notExported: reasonHostNames}
	}

	found := throughTunnel(in)
	found.tunnel = true // even for a Service without ports
	return found
}

// throughTunnel routes the Service through the tunnel, unless there is nothing that the tunnel could connect to.
func throughTunnel(in *serviceState) (found gatewayResult) {
	if len(in.ports) == 0 {
		found.problem("the tunnel can't forward to a Service without ports: add them")
		return found
	}
	if in.hasHostEndpoints() {
		found.problem("the tunnel can't forward to host names: give the endpoints addresses")
		return found
	}

	found.tunnel = true
	for _, p := range in.ports {
		if !tunnelSupports(p) {
			found.note("port %d: the tunnel supports only TCP and UDP", p.servicePort)
		}
	}
	return found
}

// hasHostEndpoints reports whether a service outside Kubernetes has endpoints with a host name instead of an address.
func (in *serviceState) hasHostEndpoints() bool {
	return in.kind == discovery.KindExternal && slices.ContainsFunc(in.endpoints, func(e endpoint) bool { return e.host != "" })
}

// tunnelSupports reports whether the tunnel can carry what clients send to a port.
func tunnelSupports(p port) bool { return p.Protocol == discovery.TCP || p.Protocol == discovery.UDP }

// addTunnelFields adds what the tunnel needs to choose Pods, to test a failover and to limit requests. The endpoints and
// the ports must have been read.
func (in *serviceState) addTunnelFields(record *discovery.Service, r *report) {
	record.Pods = in.readPods(record.PerRequest, r)
	record.Check = in.readServerCheck(r)

	if record.PerRequest && !slices.ContainsFunc(in.ports, port.IsHTTP) {
		r.problem("annotation %s has no effect: give a port the name or appProtocol http, h2c or grpc", subject(AnnotationBalance))
	}
	in.readMaxRequests(record, r)
}
