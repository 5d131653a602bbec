package kubeclient

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// Platform is a Kubernetes distribution that needs special handling. docs/platforms.md has a row for each.
type Platform string

// The platforms, as progress lines name them.
const (
	Kubernetes   Platform = "Kubernetes"
	EKS          Platform = "EKS"
	GKE          Platform = "GKE"
	GKEAutopilot Platform = "GKE Autopilot"
	AKS          Platform = "AKS"
	OpenShift    Platform = "OpenShift"
	RKE2         Platform = "RKE2"
	Talos        Platform = "Talos"
	K3d          Platform = "k3d"
	Minikube     Platform = "minikube"
)

// EKSComputeType is a node label with the values fargate and auto (Auto Mode).
const EKSComputeType = "eks.amazonaws.com/compute-type"

// Platform detects the distribution from the API server's version, its API groups and the nodes.
func (c *Cluster) Platform() Platform {
	switch {
	case slices.Contains(c.APIs, "security.openshift.io/v1"):
		return OpenShift
	case strings.Contains(c.Version, "-eks-"):
		return EKS
	case strings.Contains(c.Version, "-gke.") && c.AnyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Name, "gk3-") }):
		return GKEAutopilot
	case strings.Contains(c.Version, "-gke."):
		return GKE
	case strings.Contains(c.Version, "+rke2"):
		return RKE2
	case c.AnyNode(func(n corev1.Node) bool { return n.Labels["kubernetes.azure.com/cluster"] != "" }):
		return AKS
	case c.AnyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Status.NodeInfo.OSImage, "Talos") }):
		return Talos
	case c.AnyNode(func(n corev1.Node) bool { return strings.HasPrefix(n.Spec.ProviderID, "k3s://k3d-") }):
		return K3d
	case c.AnyNode(func(n corev1.Node) bool { return n.Labels["minikube.k8s.io/name"] != "" }):
		return Minikube
	}
	return Kubernetes
}

// AnyNode reports whether a node matches.
func (c *Cluster) AnyNode(match func(corev1.Node) bool) bool {
	return slices.ContainsFunc(c.Nodes, match)
}

// Cloud returns the scheme of the nodes' provider ID, such as aws, or "".
func (c *Cluster) Cloud() string {
	for _, node := range c.Nodes {
		if strings.HasPrefix(node.Spec.ProviderID, "ocid1.") { // Oracle's often have no scheme
			return "oci"
		}
		if scheme, _, found := strings.Cut(node.Spec.ProviderID, "://"); found {
			return scheme
		}
	}
	return ""
}

// Architectures returns those of the Linux nodes.
func (c *Cluster) Architectures() []string {
	found := map[string]bool{}
	for _, node := range c.Nodes {
		if arch := node.Labels[corev1.LabelArchStable]; arch != "" && node.Labels[corev1.LabelOSStable] != "windows" {
			found[arch] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// IsServerless reports whether a node runs no DaemonSets. The agents' node affinity has the same labels.
func IsServerless(node corev1.Node) bool {
	return node.Labels[EKSComputeType] == "fargate" || node.Labels["type"] == "virtual-kubelet"
}
