package kube

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
)

// A watcher sends few requests: some watches, a Lease renewal a second, an epoch a term. But
// with client-go's default of 5 a second, a renewal would wait behind the many requests of
// the start. These limits only stop a fault from flooding the API server.
const (
	clientQPS   = 50
	clientBurst = 100
	// These are for created objects. When a gateway dies, 1,000 virtual IPs have to leave it within 5 s, also soon after they
	// were made. A cluster that changes its gateways all the time causes no more than writeQPS.
	writeQPS   = 200
	writeBurst = 2_000
)

// Clients are the two forms in which the source talks to one API server.
type Clients struct {
	Kubernetes kubernetes.Interface
	Dynamic    dynamic.Interface
}

// Connect makes clients for the API server in a context of a kubeconfig file. An empty
// context means the current one, an empty path the cluster that this Pod runs in. It sends
// no request, so an API server that is down is no error.
func Connect(kubeconfig, context string) (Clients, error) {
	config, err := rest.InClusterConfig()
	if kubeconfig != "" {
		config, err = clientcmd.NewNonInteractiveDeferredLoadingClientConfig(
			&clientcmd.ClientConfigLoadingRules{ExplicitPath: kubeconfig}, &clientcmd.ConfigOverrides{CurrentContext: context},
		).ClientConfig()
	}
	if err != nil {
		return Clients{}, fmt.Errorf("API server access: %w", err)
	}
	return ConnectTo(config)
}

// ConnectTo makes clients from a configuration, which it does not change.
func ConnectTo(config *rest.Config) (Clients, error) {
	config = rest.CopyConfig(config)
	config.UserAgent = "isthmus-watcher"
	config.QPS, config.Burst = writeQPS, writeBurst
	config.Wrap(func(next http.RoundTripper) http.RoundTripper { return apiserver.Transport{Next: next} })
	dyn, err := dynamic.NewForConfig(config)
	if err != nil {
		return Clients{}, fmt.Errorf("API server access: %w", err)
	}
	config.QPS, config.Burst = clientQPS, clientBurst
	// The built-in kinds come as protobuf: half the bytes and a fifth of the
	// decoding of JSON. The dynamic client knows no schema and can't.
	config.ContentType = runtime.ContentTypeProtobuf
	config.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	typed, err := kubernetes.NewForConfig(config)
	if err != nil {
		return Clients{}, fmt.Errorf("API server access: %w", err)
	}
	return Clients{Kubernetes: typed, Dynamic: dyn}, nil
}

// gossipService is the Service through which remote clusters reach the watchers.
const gossipService = "isthmus-gossip"

// GossipAddress returns the host:port at which remote clusters reach the watchers in a namespace through the Service isthmus-gossip: its
// load balancer, or else its node port on the node, or on any node if that is empty.
func GossipAddress(ctx context.Context, client kubernetes.Interface, namespace, node string) (string, error) {
	named := func(name string) (o metav1.ListOptions) {
		if name != "" {
			o.FieldSelector = fields.OneTermEqualSelector(metav1.ObjectNameField, name).String()
		}
		return o
	}
	// The watcher may list Services and Nodes, but not get one.
	services, err := client.CoreV1().Services(namespace).List(ctx, named(gossipService))
	if err != nil {
		return "", err
	}
	if len(services.Items) == 0 || len(services.Items[0].Spec.Ports) == 0 {
		return "", fmt.Errorf("no Service %s/%s", namespace, gossipService)
	}
	service := &services.Items[0]
	port := service.Spec.Ports[0]
	if all := service.Status.LoadBalancer.Ingress; len(all) > 0 {
		return net.JoinHostPort(cmp.Or(all[0].IP, all[0].Hostname), strconv.Itoa(int(port.Port))), nil
	}
	if service.Spec.Type != corev1.ServiceTypeNodePort {
		return "", fmt.Errorf("the Service %s/%s has no address yet", namespace, gossipService)
	}
	nodes, err := client.CoreV1().Nodes().List(ctx, named(node))
	if err != nil {
		return "", err
	}
	for _, kind := range []corev1.NodeAddressType{corev1.NodeExternalIP, corev1.NodeInternalIP} {
		for _, n := range nodes.Items {
			for _, a := range n.Status.Addresses {
				if a.Type == kind {
					return net.JoinHostPort(a.Address, strconv.Itoa(int(port.NodePort))), nil
				}
			}
		}
	}
	return "", fmt.Errorf("no address of node %q", node)
}
