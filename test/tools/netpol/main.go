// Command netpol enforces NetworkPolicies on a node of the rig, with the policy controller of kube-router:
//
//	netpol KUBECONFIG SERVICE_CIDR...
//
// The node is the one with this host name. Unlike Cilium and Calico, the controller rejects a denied packet instead of dropping it.
// This version has known flaws, and is only fit for tests.
package main

import (
	"errors"
	"log"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/cloudnativelabs/kube-router/v2/pkg/controllers/netpol"
	"github.com/cloudnativelabs/kube-router/v2/pkg/healthcheck"
	"github.com/cloudnativelabs/kube-router/v2/pkg/options"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: netpol KUBECONFIG SERVICE_CIDR...")
	}
	log.Fatal(run(os.Args[1], os.Args[2:]))
}

func run(kubeconfig string, serviceCIDRs []string) error {
	config := &options.KubeRouterConfig{ClusterIPCIDRs: serviceCIDRs, NodePortRange: "30000-32767", IPTablesSyncPeriod: 5 * time.Minute}
	for _, text := range serviceCIDRs {
		cidr, err := netip.ParsePrefix(text)
		if err != nil {
			return err
		}
		config.EnableIPv4 = config.EnableIPv4 || cidr.Addr().Is4()
		config.EnableIPv6 = config.EnableIPv6 || cidr.Addr().Is6()
	}

	server, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return err
	}
	client, err := kubernetes.NewForConfig(server)
	if err != nil {
		return err
	}
	factory := informers.NewSharedInformerFactory(client, 0)
	pods := factory.Core().V1().Pods().Informer()
	namespaces := factory.Core().V1().Namespaces().Informer()
	policies := factory.Networking().V1().NetworkPolicies().Informer()
	factory.Start(nil)
	factory.WaitForCacheSync(nil)

	iptables, ipsets, err := netpol.NewIPTablesHandlers(config)
	if err != nil {
		return err
	}
	controller, err := netpol.NewNetworkPolicyController(client, config, pods, policies, namespaces, new(sync.Mutex), iptables, ipsets)
	if err != nil {
		return err
	}
	_, podErr := pods.AddEventHandler(controller.PodEventHandler)
	_, namespaceErr := namespaces.AddEventHandler(controller.NamespaceEventHandler)
	_, policyErr := policies.AddEventHandler(controller.NetworkPolicyEventHandler)
	if err := errors.Join(podErr, namespaceErr, policyErr); err != nil {
		return err
	}

	// The controller blocks until its heartbeat is read.
	heartbeats := make(chan *healthcheck.ControllerHeartbeat)
	go func() {
		for range heartbeats {
		}
	}()

	var running sync.WaitGroup
	running.Add(1)
	controller.Run(heartbeats, nil, &running)
	return errors.New("the controller has stopped")
}
