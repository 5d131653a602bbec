package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// Where the cluster DNS can't forward a zone, client Pods use the agents as their name server. Agents forward all other names.

// The values of --dns.
const (
	DNSForward = "forward"
	DNSPods    = "pods"
)

// dnsKey stores --dns in chosen.yaml. It is no value of the chart.
const dnsKey values.Key[string] = "dns"

// chooseDNS decides how Pods resolve the zone.
func (f *fleet) chooseDNS(ctx context.Context, c *cluster) (err error) {
	if f.DNS != "" {
		dnsKey.Set(c.chosen, f.DNS)
	}
	reason := "--dns pods is set"
	switch dnsKey.Get(c.chosen) {
	case DNSForward:
		return nil
	case DNSPods:
	default:
		if reason, err = c.whyNoForwarding(ctx); err != nil || reason == "" {
			return err
		}
	}
	c.podDNS = true
	f.report(c, "the cluster DNS is left unchanged, because %s. Client Pods need a dnsConfig", reason)
	return nil
}

// whyNoForwarding returns why the cluster DNS can't forward a zone to the agents, "" if it can.
func (c *cluster) whyNoForwarding(ctx context.Context) (string, error) {
	switch p := c.Platform(); {
	case p == kubeclient.OpenShift:
		return "", nil
	case p == kubeclient.GKEAutopilot:
		return "GKE Autopilot has no stub domains", nil
	case len(c.Nodes) > 0 && !c.AnyNode(func(n corev1.Node) bool { return n.Labels[kubeclient.EKSComputeType] != "auto" }):
		return "EKS Auto Mode runs CoreDNS on each node, without a Corefile", nil
	case p == kubeclient.GKE:
		kubeDNS, err := c.Client.AppsV1().Deployments(metav1.NamespaceSystem).Get(ctx, "kube-dns", metav1.GetOptions{})
		if err != nil || *kubeDNS.Spec.Replicas == 0 {
			return "kube-dns does not run, and Cloud DNS can't forward to a ClusterIP", kubeclient.IgnoreNotFound(err)
		}
	}
	config, err := c.dnsConfigMap(ctx)
	if err != nil || config == nil {
		return "no CoreDNS or kube-dns was found in kube-system", err
	}
	configs := c.Client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	if dryRun := []string{metav1.DryRunAll}; config.ResourceVersion == "" {
		_, err = configs.Create(ctx, config, metav1.CreateOptions{DryRun: dryRun})
	} else {
		_, err = configs.Update(ctx, config, metav1.UpdateOptions{DryRun: dryRun})
	}
	if kubeclient.IsAdmissionRefusal(err) {
		return fmt.Sprintf("an admission rule protects the ConfigMap %s (%v)", config.Name, err), nil
	}
	return "", nil // configureDNS reports other errors, with the block to add
}

// dnsConfigMap returns the ConfigMap that forwardZones would change, nil if there is none. It may not exist yet.
func (c *cluster) dnsConfigMap(ctx context.Context) (*corev1.ConfigMap, error) {
	servers, err := c.dnsServers(ctx)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(servers, func(s *dnsServer) bool { return !s.cache }); i >= 0 {
		files, err := c.corefiles(ctx, servers[i])
		if err != nil || len(files) == 0 {
			return &corev1.ConfigMap{}, err
		}
		return files[max(0, slices.IndexFunc(files, func(t *dnsFile) bool { return t.own }))].config, nil
	}
	config, err := c.Client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Get(ctx, "kube-dns", metav1.GetOptions{})
	if err != nil {
		return nil, kubeclient.IgnoreNotFound(err)
	}
	return config, nil
}

// needsDNSConfig reports whether some Pods must name the agents. Those on Auto Mode nodes don't query the cluster's CoreDNS.
func (c *cluster) needsDNSConfig() bool {
	return c.podDNS || c.AnyNode(func(n corev1.Node) bool { return n.Labels[kubeclient.EKSComputeType] == "auto" })
}

// podDNSFields returns the fields of a Pod's spec that make it query the agents, as YAML.
func (c *cluster) podDNSFields(ctx context.Context, podNamespace string) (string, error) {
	service, err := c.Client.CoreV1().Services(namespace).Get(ctx, "isthmus-dns", metav1.GetOptions{})
	if err != nil {
		return "", err
	}
	return fmt.Sprintf(`dnsPolicy: None
dnsConfig:
  nameservers: [%q]
  searches: [%s.svc.cluster.local, svc.cluster.local, cluster.local]
  options: [{name: ndots, value: "5"}]`, service.Spec.ClusterIP, podNamespace), nil
}

// describePodDNS prints what client Pods need.
func (f *fleet) describePodDNS(ctx context.Context, c *cluster) error {
	if !c.needsDNSConfig() {
		return nil
	}
	fields, err := c.podDNSFields(ctx, "NAMESPACE")
	if err == nil {
		f.report(c, "to resolve .%s, add this to the spec of client Pods (docs/platforms.md):\n\n    %s\n", c.zone(), strings.ReplaceAll(fields, "\n", "\n    "))
	}
	return err
}
