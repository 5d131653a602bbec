package install

import (
	"bytes"
	"errors"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// tunnel is the value of expose by which only clusters of the clusterset reach exported Services.
const tunnel = "tunnel"

// chooseTunnel enables the tunnel, which Pods also need to reach tunnelled services in remote clusters. It needs a certificate, which
// invitations of earlier releases lack.
func (c *cluster) chooseTunnel() error {
	relayed := c.private || c.isRelay()
	if enabled, given := values.TunnelEnabled.Lookup(c.values); given {
		if relayed && !enabled {
			return &clusterError{c, errors.New("private clusters and relays need the tunnel: set tunnel: {enabled: true} in --values")}
		}
		return nil
	}
	certified := c.hasTunnelCert || bytes.Contains(c.secrets, []byte("name: isthmus-tunnel-tls"))
	wanted := relayed || c.exposesByTunnel() || !values.Expose.IsSet(c.values) && c.previous.exposesByTunnel()
	if wanted && !certified {
		return &clusterError{c, errors.New("the tunnel needs a certificate: request a new invitation, or set --pki to the root CA's directory")}
	}
	choose(c, values.TunnelEnabled, wanted || certified && c.tunnelReachable())
	return nil
}

// tunnelReachable reports whether the values allow remote clusters to reach a tunnel.
func (c *cluster) tunnelReachable() bool {
	policy, advertise := values.TrafficPolicy.Get(c.values), values.TunnelAdvertise.Get(c.values)
	return policy != string(corev1.ServiceExternalTrafficPolicyLocal) && (c.serviceType() != string(corev1.ServiceTypeClusterIP) || advertise != "")
}

// permissions are the values that grant the watchers an optional ClusterRole.
var permissions = []struct {
	values.Key[bool]
	purpose string
}{
	{values.PodIdentity, "list and watch Pods, to identify clients"},
	{values.ImportServices, "write EndpointSlices, for isthmus.dev/import"},
}

// choosePermissions grants those that the user has not withheld. Unlike the strict settings, they refuse no client, so existing
// clusters get them too.
func (f *fleet) choosePermissions(c *cluster) {
	for _, p := range permissions {
		if p.IsSet(c.values) {
			continue
		}
		p.Set(c.values, true)
		if !p.Get(c.previous.values) {
			f.report(c, "watchers get permission to %s. To withhold it, set %s: false in --values", p.purpose, p.Key)
		}
	}
}
