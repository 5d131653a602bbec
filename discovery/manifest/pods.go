package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

// These are usual in a manifest for kubectl apply, and in a dump of a cluster.
var (
	errNoAddress = errors.New("it has no address: add status.podIP")
	errFinished  = errors.New("it has finished")
)

// checkPod returns why the tunnel cannot identify a client by a Pod. An API server would refuse the same values.
func checkPod(pod *corev1.Pod) error {
	if pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed {
		return errFinished
	}
	addresses := slices.DeleteFunc(append([]corev1.PodIP{{IP: pod.Status.PodIP}}, pod.Status.PodIPs...), func(ip corev1.PodIP) bool { return ip.IP == "" })
	if len(addresses) == 0 {
		return errNoAddress
	}
	for _, ip := range addresses {
		if a, err := netip.ParseAddr(ip.IP); err != nil || a.Zone() != "" {
			return fmt.Errorf("its address %.80q is not an IP address: write one like 192.0.2.20, without a prefix length or a port", ip.IP)
		}
	}
	for _, name := range []struct {
		field, value string
		errors       func(string) []string
	}{
		{"metadata.name", pod.Name, validation.IsDNS1123Subdomain},
		{"metadata.namespace", pod.Namespace, validation.IsDNS1123Label},
		{"spec.serviceAccountName", cmp.Or(pod.Spec.ServiceAccountName, pod.Spec.DeprecatedServiceAccount, "default"), validation.IsDNS1123Subdomain},
	} {
		if len(name.errors(name.value)) > 0 {
			return fmt.Errorf("%s %.80q is not a Kubernetes name: use a-z, 0-9 and inner '-'", name.field, name.value)
		}
	}
	return nil
}
