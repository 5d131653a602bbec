package install

import (
	"context"
	"net/netip"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
)

// The tunnel identifies a client by its source address, which SNAT replaces. To detect that, the test Pod connects to a remote Service
// with the PROXY protocol, whose server responds with the address that the local tunnel saw. Comparing addresses needs neither
// podIdentity nor the access log, and does not depend on whether the tunnel knows the Pod yet.

const (
	// sourceSamples is the number of connections to check. Some networks masquerade only traffic that leaves the node, and a
	// connection may go to a tunnel Pod on the same one.
	sourceSamples = 4
	// sourceTimeout covers the delay between the virtual IPs of two Services that were created together.
	sourceTimeout = 15 * time.Second
)

// addressService returns the name of the test Service that responds with the client's address, "" if the cluster has none.
func (c *cluster) addressService() string {
	if !c.exposesByTunnel() {
		return ""
	}
	return "addr-" + c.Name
}

// reportMasquerading warns if the cluster's tunnel does not see the test Pod's own address. Connections work regardless, so only an
// interruption is an error.
func (f *fleet) reportMasquerading(ctx context.Context, c *cluster, request func(ctx context.Context, host string) (Reply, error)) error {
	if !c.hasTunnel() {
		return nil
	}
	seen, err := f.sampleSources(ctx, c, request)
	if err == nil && len(seen) > 0 {
		seen, err = c.withoutTestPods(ctx, seen)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		f.report(c, "could not check whether Pod traffic is masqueraded: %v", err)
	case len(seen) > 0:
		f.report(c, "Warning: Pod traffic is masqueraded: the tunnel sees the source address %s instead of the test Pod's. It can't identify this "+
			"cluster's Pods, so only whole-cluster entries of isthmus.dev/clients match them. Turn off kube-proxy's masqueradeAll, and make its "+
			"clusterCIDR and the nonMasqueradeCIDRs of ip-masq-agent cover all Pod addresses", seen[0])
	}
	return nil
}

// sampleSources returns the test Pod's source addresses according to the first remote cluster that can tell. Older releases can't.
func (f *fleet) sampleSources(ctx context.Context, from *cluster, request func(context.Context, string) (Reply, error)) (seen []netip.Addr, err error) {
	for _, to := range f.clusters {
		if to == from || to.addressService() == "" {
			continue
		}
		host := to.testHost(to.addressService())
		err := f.progress(from).Await(ctx, sourceTimeout, func(ctx context.Context) (string, error) {
			for len(seen) < sourceSamples {
				r, err := request(ctx, host)
				if err != nil || r.Server == "" {
					return "waiting for http://" + host, err
				}
				address, invalid := netip.ParseAddr(r.Server)
				if invalid != nil {
					break
				}
				seen = append(seen, address.Unmap().WithZone(""))
			}
			return "", nil
		})
		if err != nil || len(seen) > 0 {
			return seen, err
		}
	}
	return nil, nil
}

// withoutTestPods removes the addresses of the cluster's test Pods.
func (c *cluster) withoutTestPods(ctx context.Context, addresses []netip.Addr) ([]netip.Addr, error) {
	pods, err := c.Client.CoreV1().Pods(kubeclient.TestNamespace).List(ctx, metav1.ListOptions{LabelSelector: testPodLabel})
	if err != nil {
		return nil, err
	}
	for _, pod := range pods.Items {
		for _, ip := range pod.Status.PodIPs {
			addresses = slices.DeleteFunc(addresses, func(a netip.Addr) bool { return a.String() == ip.IP })
		}
	}
	return addresses, nil
}
