package install

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// platform is a Kubernetes distribution that needs special handling. docs/platforms.md has a row for each.
type platform string

const (
	kubernetesPlatform platform = "Kubernetes"
	eks                platform = "EKS"
	gke                platform = "GKE"
	gkeAutopilot       platform = "GKE Autopilot"
	aks                platform = "AKS"
	openShift          platform = "OpenShift"
	rke2               platform = "RKE2"
	talos              platform = "Talos"
	k3d                platform = "k3d"
	minikube           platform = "minikube"
)

// eksComputeType is a node label with the values fargate and auto (Auto Mode).
const eksComputeType = "eks.amazonaws.com/compute-type"

// platform detects the distribution from the API server's version, its API groups and the nodes.
func (c *cluster) platform() platform {
	switch {
	case slices.Contains(c.apis, "security.openshift.io/v1"):
		return openShift
	case strings.Contains(c.version, "-eks-"):
		return eks
	case strings.Contains(c.version, "-gke.") && c.anyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Name, "gk3-") }):
		return gkeAutopilot
	case strings.Contains(c.version, "-gke."):
		return gke
	case strings.Contains(c.version, "+rke2"):
		return rke2
	case c.anyNode(func(n corev1.Node) bool { return n.Labels["kubernetes.azure.com/cluster"] != "" }):
		return aks
	case c.anyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Status.NodeInfo.OSImage, "Talos") }):
		return talos
	case c.anyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Spec.ProviderID, "k3s://k3d-") }):
		return k3d
	case c.anyNode(func(n corev1.Node) bool { return n.Labels["minikube.k8s.io/name"] != "" }):
		return minikube
	}
	return kubernetesPlatform
}

func (c *cluster) anyNode(match func(corev1.Node) bool) bool {
	return slices.ContainsFunc(c.nodes, match)
}

// cloud returns the scheme of the nodes' provider ID, such as aws, or "".
func (c *cluster) cloud() string {
	for _, node := range c.nodes {
		if strings.HasPrefix(node.Spec.ProviderID, "ocid1.") { // Oracle's often have no scheme
			return "oci"
		}
		if scheme, _, found := strings.Cut(node.Spec.ProviderID, "://"); found {
			return scheme
		}
	}
	return ""
}

// architectures returns those of the Linux nodes.
func (c *cluster) architectures() []string {
	found := map[string]bool{}
	for _, node := range c.nodes {
		if arch := node.Labels[corev1.LabelArchStable]; arch != "" && node.Labels[corev1.LabelOSStable] != "windows" {
			found[arch] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// isServerless reports whether a node runs no DaemonSets. The agents' node affinity has the same labels.
func isServerless(node corev1.Node) bool {
	return node.Labels[eksComputeType] == "fargate" || node.Labels["type"] == "virtual-kubelet"
}
