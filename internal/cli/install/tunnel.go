package install

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

// tunnel is the value of expose by which only clusters of the clusterset reach exported Services.
const tunnel = "tunnel"

// applyNoTunnel applies --no-tunnel, or what an earlier run has stored of it. It precedes chooseTunnel.
func (f *fleet) applyNoTunnel(c *cluster) error {
	switch {
	case f.NoTunnel == nil && c.installed:
		c.noTunnel = c.noTunnel && !c.hasTunnel() // --values may have overridden it
	case f.NoTunnel == nil:
		c.noTunnel = !f.isTunnelDecided(c) && f.hasOnlyGateways()
	case *f.NoTunnel:
		if c.previous.hasTunnel() || c.previous.exposesByTunnel() {
			return errTunnelInstalled
		}
		if !c.noTunnel {
			f.revokePermissions(c)
		}
		c.noTunnel = true
	default:
		return f.addTunnel(c)
	}
	if !c.noTunnel {
		return nil
	}

	if feature := c.tunnelFeature(); feature != "" {
		if f.NoTunnel != nil {
			return fmt.Errorf("%s needs the tunnel: omit that, or --no-tunnel", feature)
		}
		return fmt.Errorf("%s needs the tunnel, which an earlier --no-tunnel has left out: add --no-tunnel=false to install it", feature)
	}

	// As the user's own value, it is not detected again in the next run.
	values.TunnelEnabled.Delete(c.chosen)
	values.TunnelEnabled.Set(c.values, false)
	return nil
}

var errTunnelInstalled = errors.New("has a tunnel, and --no-tunnel would cut its connections and end its client rules: omit --no-tunnel, " +
	"or run `isthmus disconnect` first. To move exported Services to gateways, use --expose")

// declinesTunnel reports whether this command says to install no tunnel.
func (f *fleet) declinesTunnel() bool {
	enabled, given := values.TunnelEnabled.Lookup(f.Values)
	if given && !enabled {
		return true
	}
	return f.NoTunnel != nil && *f.NoTunnel
}

// isTunnelDecided reports whether a new cluster's own values, or its predecessor's, override the --no-tunnel of the clusters that it joins.
func (f *fleet) isTunnelDecided(c *cluster) bool {
	if values.TunnelEnabled.IsSet(c.values) || values.RequireTunnel.Get(c.values) || c.previous.exposesByTunnel() {
		return true
	}

	// A partner has never asked for --no-tunnel.
	return f.Invitation != nil && (c.tunnelFeature() != "" || restrictsClients(c.values))
}

// restrictsClients reports whether chart values have a default client rule, which only the tunnel enforces.
func restrictsClients(chartValues map[string]any) bool {
	return cmp.Or(values.DefaultClients.Get(chartValues), "all") != "all"
}

// hasOnlyGateways reports whether a new cluster joins clusters that were all connected with --no-tunnel.
func (f *fleet) hasOnlyGateways() bool {
	if f.Invitation != nil {
		return f.Invitation.NoTunnel
	}

	installed := slices.DeleteFunc(slices.Clone(f.clusters), func(c *cluster) bool { return !c.installed })
	return len(installed) > 0 && !slices.ContainsFunc(installed, func(c *cluster) bool { return !c.previous.noTunnel })
}

// tunnelFeature names a setting of the cluster that does not work without the tunnel, or returns "".
func (c *cluster) tunnelFeature() string {
	switch {
	case c.private:
		return "a private cluster"
	case c.isRelay():
		return "a relay"
	case c.exposesByTunnel():
		return "expose: tunnel"
	case c.hasTunnel():
		return "tunnel.enabled: true"
	}
	return ""
}

// addTunnel applies --no-tunnel=false.
func (f *fleet) addTunnel(c *cluster) error {
	enabled, given := values.TunnelEnabled.Lookup(f.Values)
	if given && !enabled {
		return errors.New("--no-tunnel=false contradicts tunnel.enabled: false in --values: remove one of them")
	}
	if !c.private && !c.tunnelReachable() {
		return errTunnelUnreachable
	}

	c.noTunnel = false
	if c.hasTunnel() {
		return nil
	}
	if !c.hasTunnelCertificate() {
		return errNoTunnelCertificate
	}
	values.TunnelEnabled.Delete(c.values) // so that chooseTunnel decides, as for a new cluster
	return nil
}

var (
	errNoTunnelCertificate = errors.New("the tunnel needs a certificate: request a new invitation, or set --pki to the root CA's directory")
	errTunnelUnreachable   = errors.New("remote clusters could not reach a tunnel: remove gossipService.externalTrafficPolicy: Local, " +
		"or set tunnel.advertise for a gossipService of the type ClusterIP")
)

// hasTunnelCertificate reports whether the cluster has a certificate for a tunnel, or gets one from this command.
func (c *cluster) hasTunnelCertificate() bool {
	return c.hasTunnelCert || bytes.Contains(c.secrets, []byte("name: isthmus-tunnel-tls"))
}

// chooseTunnel enables the tunnel, which Pods also need to reach tunnelled services in remote clusters. It needs a certificate.
// Stored data: an invitation of 335541a has none.
func (c *cluster) chooseTunnel() error {
	relayed := c.private || c.isRelay()
	if enabled, given := values.TunnelEnabled.Lookup(c.values); given {
		if relayed && !enabled {
			return &clusterError{c, errors.New("private clusters and relays need the tunnel: set tunnel: {enabled: true} in --values")}
		}
		return nil
	}
	certified := c.hasTunnelCertificate()
	keepsExposing := !values.Expose.IsSet(c.values) && c.previous.exposesByTunnel()
	wanted := relayed || c.exposesByTunnel() || keepsExposing
	if wanted && !certified {
		return &clusterError{c, errNoTunnelCertificate}
	}

	isEnabled := wanted || certified && c.tunnelReachable()
	runsWithout := c.hasIsthmus() && !c.previous.hasTunnel() // a running installation keeps its choice
	if !isEnabled && !runsWithout {
		return &clusterError{c, c.whyNoTunnel()}
	}
	choose(c, values.TunnelEnabled, isEnabled)
	return nil
}

// whyNoTunnel returns the error for a cluster that can't have the tunnel, although the user has not declined it.
func (c *cluster) whyNoTunnel() error {
	cause := errTunnelUnreachable
	if c.tunnelReachable() {
		cause = errNoTunnelCertificate
	}

	decline := "pass --no-tunnel"
	if c.previous.hasTunnel() { // which that flag does not remove
		decline = "set tunnel.enabled: false in --values"
	}
	return fmt.Errorf("%w. To connect without encryption and client rules, %s", cause, decline)
}

// tunnelReachable reports whether the values allow remote clusters to reach a tunnel.
func (c *cluster) tunnelReachable() bool {
	policy, advertise := values.TrafficPolicy.Get(c.values), values.TunnelAdvertise.Get(c.values)
	hasAddress := c.serviceType() != string(corev1.ServiceTypeClusterIP) || advertise != ""
	return hasAddress && policy != string(corev1.ServiceExternalTrafficPolicyLocal)
}

// tunnelRemedy says how a cluster without a tunnel gets one.
func (c *cluster) tunnelRemedy() string {
	switch {
	case c.serviceType() == string(corev1.ServiceTypeClusterIP): // remote clusters can't reach it
		return "set tunnel.enabled and tunnel.advertise in --values"
	case c.noTunnel:
		return "add it with --no-tunnel=false"
	}
	return "set tunnel.enabled in --values"
}

// permissions are the values that grant the watchers an optional ClusterRole.
var permissions = []struct {
	values.Key[bool]
	role, purpose string
}{
	{values.PodIdentity, "isthmus-pod-identity", "list and watch Pods, to identify clients"},
	{values.ImportServices, "isthmus-import", "write EndpointSlices, for isthmus.dev/import"},
}

// choosePermissions grants those that the user has not withheld. Unlike the strict settings, they refuse no client, so existing
// clusters get them too. With --no-tunnel they stay undecided, so that they come with a tunnel that is added later.
func (f *fleet) choosePermissions(c *cluster) {
	if c.noTunnel {
		return
	}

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

// revokePermissions takes back what earlier runs have granted, unless this one grants it with --values.
func (f *fleet) revokePermissions(c *cluster) {
	for _, p := range permissions {
		if !p.Get(c.values) || p.Has(f.Values) {
			continue
		}

		p.Delete(c.values)
		if f.readOnly { // kubectl apply deletes nothing
			f.report(c, "to revoke the permission to %s, delete the ClusterRole %s and its binding", p.purpose, p.role)
		} else {
			f.report(c, "watchers lose the permission to %s. To keep it, set %s: true in --values", p.purpose, p.Key)
		}
	}
}
