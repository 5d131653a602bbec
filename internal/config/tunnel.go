package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/isthmus-dns/isthmus/discovery"
)

// DefaultTunnelPort is the one after gossip's.
const DefaultTunnelPort = 7947

// Tunnel is where the tunnels of other clusters reach this one's. In Kubernetes, the tunnel has Pods of its own. The file has
// Advertise there if other clusters don't reach these at the address of the Service isthmus-gossip.
type Tunnel struct {
	Listen    string `yaml:"listen"`    // host:port; "" if this watcher's process has no tunnel
	Advertise string `yaml:"advertise"` // host:port

	// NodeCIDRs are the sources besides Pods and nodes that may use remote exports, in Kubernetes.
	NodeCIDRs []string `yaml:"nodeCIDRs"`

	Limits TunnelLimits `yaml:"limits"`
}

// TunnelLimits apply to each direction. Zero takes the default.
type TunnelLimits struct {
	Connections           int `yaml:"connections"`
	ConnectionsPerService int `yaml:"connectionsPerService"`
	UDPFlows              int `yaml:"udpFlows"`
}

const maxTunnelLimit, maxNodeCIDRs = 1_000_000, 1000

// Gateways returns the tunnel's address as it is published to remote clusters, nil if the file sets none.
func (t *Tunnel) Gateways() []discovery.Gateway {
	host, digits, err := net.SplitHostPort(t.Advertise)
	port, portErr := strconv.ParseUint(digits, 10, 16)
	if err != nil || portErr != nil {
		return nil
	}
	g := discovery.Gateway{Port: uint16(port), Kind: discovery.GatewayTunnel, Check: discovery.CheckTLS}
	if addr, err := netip.ParseAddr(host); err == nil {
		g.Addresses = []netip.Addr{addr}
	} else {
		g.Hostname = host
	}
	return []discovery.Gateway{g}
}

func (d *decoder) validateTunnel(c *Config) {
	t, given, standalone := &c.Tunnel, d.isSet("tunnel"), d.noAPIServer(c)
	relayed := c.impliesTunnel()
	switch {
	case c.Insecure && given:
		d.invalid("tunnel", "needs certificates: give tls instead of insecure")
	case c.Insecure && c.Expose.Type == ExposeTunnel:
		d.invalid("expose", "tunnel needs certificates: give tls instead of insecure")
	case !given && standalone && c.Expose.Type == ExposeTunnel && !relayed:
		d.invalid("expose", "tunnel is not enabled: add tunnel: {}")
	case !standalone && d.isSet("tunnel.listen"):
		d.invalid("tunnel.listen", "is for clusters without Kubernetes: remove it, because the Pods of isthmus-tunnel listen")
	case !standalone && d.isSet("tunnel.limits"):
		d.invalid("tunnel.limits", "is for clusters without Kubernetes: use the chart value tunnel.limits, or the flags of `isthmus tunnel`")
	case standalone && d.isSet("tunnel.nodeCIDRs"):
		d.invalid("tunnel.nodeCIDRs", "is for Kubernetes: remove it, because virtual IPs are only for the clients on this machine")
	}

	for i, cidr := range t.NodeCIDRs {
		d.checkString(fmt.Sprintf("tunnel.nodeCIDRs[%d]", i), cidr, validCIDR)
	}
	d.checkLength("tunnel.nodeCIDRs", len(t.NodeCIDRs), maxNodeCIDRs)
	d.checkRange("tunnel.limits.connections", t.Limits.Connections, maxTunnelLimit)
	d.checkRange("tunnel.limits.connectionsPerService", t.Limits.ConnectionsPerService, maxTunnelLimit)
	d.checkRange("tunnel.limits.udpFlows", t.Limits.UDPFlows, maxTunnelLimit)
	d.checkHostPort("tunnel.listen", &t.Listen, DefaultTunnelPort, true)
	d.checkHostPort("tunnel.advertise", &t.Advertise, DefaultTunnelPort, false)
	if !given && !relayed || !standalone {
		return
	}
	t.Listen = cmp.Or(t.Listen, net.JoinHostPort("0.0.0.0", strconv.Itoa(DefaultTunnelPort)))
	host, port, _ := net.SplitHostPort(t.Listen)
	if host == "" || isWildcard(host) {
		host, _, _ = net.SplitHostPort(c.Gossip.Advertise)
	}
	if t.Advertise == "" && host != "" && len(c.Via) == 0 {
		t.Advertise = net.JoinHostPort(host, port)
	}
}

// validCIDR also accepts an address within the range, as in 10.0.0.1/16. Stored data: chart values may have that form.
func validCIDR(s string) error {
	if _, err := netip.ParsePrefix(s); err != nil {
		return errors.New("is not a CIDR: write one like 198.51.100.0/24 or 2001:db8::/32")
	}
	return nil
}
