package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// internalAnnotations make a cloud's load balancers internal; they are public by default. The key is the prefix of a node's
// spec.providerID. On gce, clients in other regions also need global access.
var internalAnnotations = map[string]map[string]any{
	"aws": { // the first is read by the cloud controller, the second by the AWS Load Balancer Controller
		"service.beta.kubernetes.io/aws-load-balancer-internal": "true",
		"service.beta.kubernetes.io/aws-load-balancer-scheme":   "internal",
	},
	"azure": {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"},
	"gce": {
		"networking.gke.io/load-balancer-type":                         "Internal",
		"networking.gke.io/internal-load-balancer-allow-global-access": "true",
	},
	"ibm":       {"service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type": "private"},
	"oci":       {"service.beta.kubernetes.io/oci-load-balancer-internal": "true"},
	"openstack": {"service.beta.kubernetes.io/openstack-internal-load-balancer": "true"},
}

// cloudAnnotations returns the internalAnnotations of the nodes' cloud, nil for an unknown cloud.
func cloudAnnotations(nodes []corev1.Node) map[string]any {
	for _, node := range nodes {
		for name, annotations := range internalAnnotations {
			if strings.HasPrefix(node.Spec.ProviderID, name) {
				return annotations
			}
		}
	}
	return nil
}

// routesToPods reports whether a load balancer routes to Pods without a node port. Cloud load balancers usually need one, and Azure
// rejects a Service without it.
func routesToPods(s *corev1.Service) bool {
	for _, name := range []string{"metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool"} {
		if s.Annotations[name] != "" {
			return true
		}
	}
	return slices.ContainsFunc(s.Status.Conditions, func(c metav1.Condition) bool { return c.Type == "cilium.io/IPAMRequestSatisfied" })
}

// exposeServices chooses how remote clusters reach exported Services that have no gateway. It prefers the most restricted option.
func (f *fleet) exposeServices(ctx context.Context, c *cluster) error {
	if c.values["expose"] == nil && f.prefersTunnel(c) {
		c.choose(tunnel, "expose")
	}
	if c.values["expose"] == nil {
		expose, err := c.chooseExpose(ctx)
		if err != nil {
			return err
		}
		c.choose(expose, "expose")
	}
	f.finalizeExpose(c)
	return nil
}

// updateSourceRanges refreshes the load balancers' source ranges, if connect chose them.
func (c *cluster) updateSourceRanges(ctx context.Context) error {
	if _, found, _ := unstructured.NestedSlice(c.chosen, "expose", "loadBalancer", "sourceRanges"); !found {
		return nil
	}
	service, err := c.client.CoreV1().Services(namespace).Get(ctx, "isthmus-gossip", metav1.GetOptions{})
	if err != nil {
		return err
	}
	if ranges := c.peerSourceRanges(service.Spec.IPFamilies); len(ranges) > 0 { // an empty list would allow all sources
		c.choose(ranges, "expose", "loadBalancer", "sourceRanges")
	}
	return nil
}

func (c *cluster) chooseExpose(ctx context.Context) (any, error) {
	if c.keepsNodePorts() {
		return "nodePort", nil
	}
	service, err := c.client.CoreV1().Services(namespace).Get(ctx, "isthmus-gossip", metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	if len(service.Status.LoadBalancer.Ingress) == 0 {
		return "nodePort", nil
	}
	nodes, err := c.client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	balancer := map[string]any{}
	if annotations := cloudAnnotations(nodes.Items); annotations != nil {
		balancer["annotations"] = maps.Clone(annotations)
	}
	if ranges := c.peerSourceRanges(service.Spec.IPFamilies); len(ranges) > 0 {
		balancer["sourceRanges"] = ranges
	}
	if routesToPods(service) {
		balancer["nodePorts"] = false
	}
	if balancer["annotations"] == nil && balancer["sourceRanges"] == nil && !isPrivate(service.Status.LoadBalancer.Ingress[0].IP) {
		return "none", nil // until a remote cluster's source ranges are known
	}
	return map[string]any{"loadBalancer": balancer}, nil
}

// tunnel is the value of expose by which only clusters of the clusterset reach exported Services.
const tunnel = "tunnel"

// chooseTunnel enables the tunnel, which Pods also need to reach tunnelled services in remote clusters. It needs a certificate, which
// invitations of earlier releases lack.
func (c *cluster) chooseTunnel() error {
	relayed := c.private || c.values["relay"] == true
	if enabled, given, _ := unstructured.NestedBool(c.values, "tunnel", "enabled"); given {
		if relayed && !enabled {
			return &clusterError{c, errors.New("private clusters and relays need the tunnel: set tunnel: {enabled: true} in --values")}
		}
		return nil
	}
	certified := c.hasTunnelCert || bytes.Contains(c.secrets, []byte("name: isthmus-tunnel-tls"))
	wanted := relayed || c.values["expose"] == tunnel || c.values["expose"] == nil && c.previous.values["expose"] == tunnel
	if wanted && !certified {
		return &clusterError{c, errors.New("the tunnel needs a certificate: request a new invitation, or set --pki to the root CA's directory")}
	}
	c.choose(wanted || certified && c.tunnelReachable(), "tunnel", "enabled")
	return nil
}

// tunnelReachable reports whether the values allow remote clusters to reach a tunnel.
func (c *cluster) tunnelReachable() bool {
	policy, _, _ := unstructured.NestedString(c.values, "gossipService", "externalTrafficPolicy")
	advertise, _, _ := unstructured.NestedString(c.values, "tunnel", "advertise")
	return policy != string(corev1.ServiceExternalTrafficPolicyLocal) && (c.serviceType() != string(corev1.ServiceTypeClusterIP) || advertise != "")
}

func (c *cluster) hasTunnel() bool {
	enabled, _, _ := unstructured.NestedBool(c.values, "tunnel", "enabled")
	return enabled
}

// prefersTunnel reports whether a cluster's exported Services default to the tunnel. A cluster that has used gateways keeps them. One
// that has used the tunnel keeps it even if a cluster without a tunnel joins, so that its Services are not exposed.
func (f *fleet) prefersTunnel(c *cluster) bool {
	if c.private {
		return true
	}
	switch c.previous.values["expose"] {
	case tunnel:
		return c.hasTunnel()
	case nil, "none":
		return !slices.ContainsFunc(f.clusters, func(c *cluster) bool { return !c.hasTunnel() })
	}
	return false
}

// keepsNodePorts reports whether remote clusters already use node ports of public nodes. They may be unable to reach internal load
// balancers.
func (c *cluster) keepsNodePorts() bool {
	host, _, _ := net.SplitHostPort(c.previous.address)
	return c.seesPeers && c.previous.chosen["expose"] == "nodePort" && !isPrivate(host)
}

// describeExpose describes how exported Services are exposed, and who can connect to them.
func (c *cluster) describeExpose() string {
	switch expose := c.values["expose"].(type) {
	case map[string]any:
		if gateway, found := expose["gateway"]; found {
			return fmt.Sprintf("a route at %v. Any client that reaches it can connect", gateway)
		}
		annotations, _, _ := unstructured.NestedMap(expose, "loadBalancer", "annotations")
		kind := "a load balancer each"
		if hasInternalAnnotation(annotations) {
			kind = "an internal load balancer each"
		}
		ranges, _, _ := unstructured.NestedStringSlice(expose, "loadBalancer", "sourceRanges")
		switch {
		case len(ranges) > 4:
			return fmt.Sprintf("%s. Only %s and %d other networks can connect", kind, strings.Join(ranges[:3], ", "), len(ranges)-3)
		case len(ranges) > 0:
			return fmt.Sprintf("%s. Only %s can connect", kind, strings.Join(ranges, " and "))
		}
		return kind + ". Any client that reaches it can connect"
	case string:
		switch expose {
		case tunnel:
			return "the tunnel. Only clusters of this clusterset that have a tunnel can connect"
		case "loadBalancer":
			return "a load balancer each. Any client that reaches it can connect, in most clouds from the Internet"
		case "nodePort":
			return "node ports. Any client that reaches a node can connect"
		}
	}
	return "none, so remote clusters can't connect to them (--expose)"
}

// hasInternalAnnotation reports whether the annotations request an internal load balancer in any known cloud.
func hasInternalAnnotation(annotations map[string]any) bool {
	for _, cloud := range slices.AppendSeq(slices.Collect(maps.Values(internalAnnotations)), maps.Values(internalOnRequest)) {
		for name, value := range cloud {
			if annotations[name] == value {
				return true
			}
		}
	}
	return false
}

// gatewayRemedy returns what to do if another cluster can't reach this cluster's gateways.
func (c *cluster) gatewayRemedy(other *cluster) string {
	balancer, _, _ := unstructured.NestedMap(c.values, "expose", "loadBalancer")
	annotations, _, _ := unstructured.NestedMap(balancer, "annotations")
	ranges, _, _ := unstructured.NestedStringSlice(balancer, "sourceRanges")
	switch {
	case c.values["expose"] == tunnel && len(c.via())+len(other.via()) > 0:
		return fmt.Sprintf("it routes through a relay. Run `isthmus status` in %s and %s", other.name, c.name)
	case c.values["expose"] == tunnel:
		return fmt.Sprintf("it routes through the tunnels of both clusters. Open the port tunnel of the Service isthmus-gossip in %[1]s for %[2]s, or use --private %[1]s%[3]s",
			c.name, other.name, c.addressHint())
	case hasInternalAnnotation(annotations):
		return fmt.Sprintf("it is an internal load balancer. Connect the private networks of %s and %s, or use public load balancers: --expose loadBalancer, or expose with sourceRanges in --values", c.name, other.name)
	case len(ranges) > 0:
		return fmt.Sprintf("it allows only %s. If %s connects from another address, such as a NAT gateway's, set expose.loadBalancer.sourceRanges in --values", strings.Join(ranges, ", "), other.name)
	}
	return fmt.Sprintf("open this port of %s for %s, or choose another gateway with --expose", c.name, other.name)
}
