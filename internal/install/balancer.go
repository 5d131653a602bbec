package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

const (
	awsScheme     = "service.beta.kubernetes.io/aws-load-balancer-scheme"
	awsInternal   = "service.beta.kubernetes.io/aws-load-balancer-internal"
	awsTargetType = "service.beta.kubernetes.io/aws-load-balancer-nlb-target-type"
	// awsReadinessGates is a namespace label. With ip targets it gives each Pod a gate for both ports, and one never opens.
	awsReadinessGates = "elbv2.k8s.aws/pod-readiness-gate-inject"

	hetznerLocation    = "load-balancer.hetzner.cloud/location"
	hetznerNetworkZone = "load-balancer.hetzner.cloud/network-zone"
)

// internalOnRequest extends internalAnnotations by clouds whose clusters may have no private network.
var internalOnRequest = map[string]map[string]any{
	"digitalocean": {"service.beta.kubernetes.io/do-loadbalancer-network": "INTERNAL"},
	"hcloud":       {"load-balancer.hetzner.cloud/disable-public-network": "true"},
}

// withoutCloud are the provider IDs of clusters whose load balancers take addresses of the local network.
var withoutCloud = []string{"", "k3s", "kind", "rke2", "talos", "vsphere"}

// balancerWarmUp is how long a new load balancer may have an address without forwarding. AWS needs up to 5 minutes.
const balancerWarmUp = 10 * time.Minute

// adaptBalancer annotates a new Service isthmus-gossip for its cloud. An existing load balancer stays as it is, because another scheme
// would replace it and its address.
func (f *fleet) adaptBalancer(ctx context.Context, c *cluster) error {
	if c.private {
		return nil
	}
	if kind := c.serviceType(); kind != "" && kind != loadBalancer {
		return nil
	}
	existing, err := c.Client.CoreV1().Services(namespace).Get(ctx, "isthmus-gossip", metav1.GetOptions{})
	if kubeclient.IgnoreNotFound(err) != nil {
		return err
	}
	annotations := values.ServiceAnnotations.Get(c.values)
	if err == nil && existing.Spec.Type == corev1.ServiceTypeLoadBalancer {
		for name, value := range existing.Annotations {
			annotations = withDefaults(annotations, map[string]any{name: value})
		}
		if f.Internal && !hasInternalAnnotation(annotations) {
			return errors.New("--internal would replace the existing load balancer and its address: omit the flag, or first run `isthmus disconnect` for this cluster")
		}
		return c.checkReadinessGates(ctx, annotations)
	}
	defaults, err := f.balancerDefaults(c, annotations)
	if err != nil {
		return err
	}
	if annotations = withDefaults(annotations, defaults); len(defaults) > 0 {
		values.ServiceAnnotations.Set(c.values, annotations)
	}
	switch {
	case hasInternalAnnotation(annotations):
		f.report(c, "the load balancer is internal: remote clusters need a route to its private network")
	case defaults[awsScheme] != nil:
		f.report(c, "the load balancer is internet-facing, and admits only certificates of the clusterset. For joined networks, use --internal")
	}
	return c.checkReadinessGates(ctx, annotations)
}

// balancerDefaults returns the annotations that a new load balancer needs besides the user's.
func (f *fleet) balancerDefaults(c *cluster, given map[string]any) (map[string]any, error) {
	defaults := map[string]any{}
	if f.Internal {
		maps.Copy(defaults, internalAnnotations[c.Cloud()])
		maps.Copy(defaults, internalOnRequest[c.Cloud()])
		if len(defaults) == 0 && len(given) == 0 && !slices.Contains(withoutCloud, c.Cloud()) { // it would be public
			return nil, fmt.Errorf("--internal does not know the cloud %q: set its annotation for internal load balancers in gossipService.annotations", c.Cloud())
		}
		for name, value := range defaults {
			if given[name] != nil && given[name] != value {
				return nil, fmt.Errorf("--internal contradicts %s in gossipService.annotations: remove one of them", name)
			}
		}
	}
	switch c.Cloud() {
	case "aws":
		// An ip target takes minutes to register, so each rollout would cut the cluster off.
		defaults[awsTargetType] = "instance"
		if !f.Internal && given[awsScheme] == nil && given[awsInternal] == nil { // the AWS Load Balancer Controller defaults to internal
			defaults[awsScheme] = "internet-facing"
		}
	case "hcloud":
		if f.Internal {
			defaults["load-balancer.hetzner.cloud/use-private-ip"] = "true"
		}
		if region := c.Nodes[0].Labels[corev1.LabelTopologyRegion]; region != "" && given[hetznerNetworkZone] == nil {
			defaults[hetznerLocation] = region
		}
	}
	return defaults, nil
}

func withDefaults(given, defaults map[string]any) map[string]any {
	all := maps.Clone(defaults)
	maps.Copy(all, given)
	return all
}

func (c *cluster) checkReadinessGates(ctx context.Context, annotations map[string]any) error {
	ns, err := c.Client.CoreV1().Namespaces().Get(ctx, namespace, metav1.GetOptions{})
	if err != nil || ns.Labels[awsReadinessGates] != "enabled" || annotations[awsTargetType] != "ip" || !c.hasTunnel() {
		return kubeclient.IgnoreNotFound(err)
	}
	return fmt.Errorf("with ip targets, readiness gates would keep all Pods unready: run `kubectl --context %s label namespace %s %s-`", c.Context, namespace, awsReadinessGates)
}

// recordWarmUp notes until when the cluster's load balancer may still be starting.
func (c *cluster) recordWarmUp(ctx context.Context) error {
	service, err := c.Client.CoreV1().Services(namespace).Get(ctx, "isthmus-gossip", metav1.GetOptions{})
	if err != nil || len(service.Status.LoadBalancer.Ingress) == 0 {
		return err
	}
	c.warmsUpUntil = service.CreationTimestamp.Add(balancerWarmUp)
	if c.address != c.previous.address {
		c.warmsUpUntil = time.Now().Add(balancerWarmUp)
	}
	return nil
}

// addressHint says why remote clusters may be unable to reach the cluster's address, or returns "".
func (c *cluster) addressHint() string {
	host, _, _ := net.SplitHostPort(c.address)
	annotations := values.ServiceAnnotations.Get(c.values)
	switch p := c.Platform(); {
	case p == kubeclient.K3d || p == kubeclient.Minikube:
		return fmt.Sprintf(". %s gives each cluster its own Docker network: create all of them with the same --network", p)
	case isPrivate(host) || hasInternalAnnotation(annotations):
		return fmt.Sprintf(". %s has the private address %s, so remote clusters need a route to its network", c.Name, host)
	case strings.HasSuffix(host, ".amazonaws.com") && annotations[awsScheme] == nil:
		return fmt.Sprintf(". The load balancer of %s has no scheme, so it may be internal: see docs/platforms.md", c.Name)
	}
	return ""
}
