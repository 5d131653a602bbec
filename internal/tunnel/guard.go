package tunnel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
)

// guard implements tunnel.Guard. Tenants and remote clusters choose the addresses that the tunnel dials, and the tunnel has an
// identity and a place in the network that they lack. So nothing that is called remote may lead back into the local cluster.
type guard struct {
	routes   Routes
	gateways func() *discovery.GatewayStates
	pods     *pods.Index
	own      []netip.Addr   // of this Pod
	reports  netip.AddrPort // the HTTP listener of this process, if it has one
}

// CheckAddress implements tunnel.Guard. Every published address passes it right before it is dialled, after name resolution.
func (g guard) CheckAddress(a netip.Addr, remote bool) error {
	var what string
	switch at := discovery.Destination(a); {
	case !remote && isConnectable(a.Unmap()):
		return nil
	case !remote || !g.routes.View().Fit(a):
		what = "an address of this machine, of a metadata service, or in the local Pod or Service CIDR"
	case g.isVirtualIP(at): // the CIDRs may be unknown
		what = "a local virtual IP"
	case !at.IsLoopback() && g.pods.Has(at):
		what = "the address of a local Pod or node"
	default:
		return nil
	}
	return fmt.Errorf("%s is %s: correct the published address", a, what)
}

// CheckPort implements proxy.PortGuard. The tunnel's own connection to its HTTP port on loopback would pass as a port-forward.
func (g guard) CheckPort(at netip.AddrPort) error {
	addr, listening := at.Addr().Unmap(), g.reports.Addr().Unmap()
	isListenedOn := listening.IsUnspecified() || listening == addr
	if addr.IsLoopback() && isListenedOn && at.Port() == g.reports.Port() {
		return fmt.Errorf("%s is the tunnel's own HTTP port: correct the published address", at)
	}
	return nil
}

func (g guard) isVirtualIP(a netip.Addr) bool {
	if states := g.gateways(); states != nil {
		for _, addrs := range states.Virtual {
			if slices.Contains(addrs, a) {
				return true
			}
		}
	}
	return false
}

// CheckClient implements tunnel.Guard. A connection from a tunnel would exchange its remote client's identity for the local cluster's.
func (g guard) CheckClient(a netip.Addr) error {
	if slices.ContainsFunc(g.own, func(own netip.Addr) bool { return a == own || g.pods.SameAccount(a, own) }) {
		return errors.New("the client is a Pod of the tunnel: a published address routes back into this cluster")
	}
	return nil
}

// dialPublished connects to a host:port that a remote cluster has published.
func (g guard) dialPublished(ctx context.Context, address string) (net.Conn, error) {
	return dial.Checked(ctx, address, func(a netip.Addr) error { return g.CheckAddress(a, true) })
}

// relayDialer returns how relays are dialled. Only private clusters use a proxy: others may have HTTPS_PROXY for their API server.
// An address in the local cluster's own `via` is the administrator's, and may be that of a local egress gateway.
func (g guard) relayDialer(proxy relay.Proxy) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		local := g.routes.View().Local()
		isConfigured := slices.ContainsFunc(local.Via, func(r discovery.Relay) bool { return r.Address == address })
		if isConfigured || local.Private() && proxy.Applies(address) {
			return proxy.Dial(ctx, address)
		}
		return g.dialPublished(ctx, address)
	}
}
