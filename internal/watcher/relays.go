package watcher

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
)

// A private cluster accepts no connections from remote clusters. It connects to the clusters that `via` in watcher.yaml
// names, its relays, which pass on its records and its traffic. A hop is one address of a relay's tunnel.

func (w *Watcher) isPrivate() bool { return len(w.config.Via) > 0 }

// paths returns the lookup for the relays and hops of each cluster.
func (w *Watcher) paths() tunnel.Paths {
	return tunnel.Paths{Table: w.table, Cluster: w.config.Cluster}
}

// relayClient returns a client for connections to relays. Only a private cluster uses an HTTP proxy for them: other
// clusters may have set HTTPS_PROXY just for their API server.
func (w *Watcher) relayClient() *relay.Client {
	if w.isPrivate() {
		return &relay.Client{Identity: w.identity, Dial: w.config.Proxy.Dial}
	}
	return &relay.Client{Identity: w.identity, Dial: relay.Direct}
}

// dialRelay connects to a watcher of a relay. It tries the hops and then the gossip seeds, with staggered starts, and
// returns the first connection that succeeds.
func (w *Watcher) dialRelay(ctx context.Context, cluster string) (net.Conn, error) {
	client := w.relayClient()
	hops, seeds := w.relayAddresses(cluster)
	if len(hops)+len(seeds) == 0 {
		return nil, errors.New("no address is known")
	}

	verifyPeer := func(id trust.ID) error {
		if id.Cluster != cluster || id.Role != trust.Watcher {
			return fmt.Errorf("want a watcher of %s, got %s", cluster, id)
		}
		return nil
	}
	tlsConfig := w.identity.Client(verifyPeer, cluster+"."+w.config.Clusterset, replica.ALPN)

	// connect tries address i of the list that has the hops first, and then the seeds.
	connect := func(ctx context.Context, i int) (conn net.Conn, err error) {
		var address string
		if i < len(hops) {
			address = hops[i].Addr
			conn, err = client.Watcher(ctx, hops[i])
		} else {
			address = seeds[i-len(hops)]
			conn, err = client.Dial(ctx, address)
		}
		if err != nil {
			return nil, err
		}
		return relay.Secure(ctx, conn, address, tlsConfig)
	}

	// If the race takes long, Open starts another one beside it.
	return relay.Open(ctx, func(ctx context.Context, _ int) (net.Conn, error) {
		return dial.Race(ctx, len(hops)+len(seeds), relay.Stagger, connect)
	})
}

// relayAddresses returns where a relay's watchers may be reached: through the relay's tunnel, or directly at a gossip
// seed. An address in `via` replaces all others.
func (w *Watcher) relayAddresses(cluster string) (hops []relay.Hop, seeds []string) {
	hops = w.paths().Hops(cluster)
	seeds = w.live.Load().Gossip.Join
	for _, r := range w.config.Relays() {
		if r.Cluster == cluster && r.Address != "" {
			hops = []relay.Hop{{Relay: cluster, Addr: r.Address}}
			seeds = nil
		}
	}
	return hops, seeds
}

// checkRelayed is the health check of a tunnel behind a relay. It returns probe.ErrDirect to the prober if the target
// is not behind one.
func (w *Watcher) checkRelayed(ctx context.Context, t probe.Target) (time.Duration, error) {
	paths := w.paths()
	via := paths.View().RelayAt(t.Cluster, t.Addr)
	if via == "" {
		return 0, probe.ErrDirect
	}

	hops := paths.Hops(via)
	if via == paths.Cluster { // the local cluster is the relay
		hops = w.localHops()
	}
	if len(hops) == 0 {
		return 0, fmt.Errorf("the tunnel of %s has no known address", via)
	}

	// relayChecks reuses an open connection, so it would pass even while the HTTP proxy rejects new ones. After a
	// rejection, check with a new connection instead.
	if w.isPrivate() && w.config.Proxy.Rejected(hops[0].Addr) {
		return w.relayClient().CheckAny(ctx, hops, t.Cluster)
	}
	return w.relayChecks.Check(ctx, hops, t.Cluster)
}

// localHops returns the addresses of the local tunnel.
func (w *Watcher) localHops() (hops []relay.Hop) {
	if listen := w.config.Tunnel.Listen; listen != "" {
		return []relay.Hop{{Relay: w.config.Cluster, Addr: dialable(listen)}}
	}

	for _, pod := range w.ownPods.tunnels() {
		addr := netip.AddrPortFrom(pod.Addr(), config.DefaultTunnelPort)
		hops = append(hops, relay.Hop{Relay: w.config.Cluster, Addr: addr.String()})
	}
	return hops
}

// localAddress returns what a watcher of a private cluster advertises to the cluster's other watchers: the host's first
// global unicast address, or else loopback.
func (w *Watcher) localAddress(context.Context) (string, error) {
	addrs, err := net.InterfaceAddrs()
	host := "127.0.0.1"
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			host = n.IP.String()
			break
		}
	}

	_, port, _ := net.SplitHostPort(w.transport.Addr().String())
	return net.JoinHostPort(host, port), err
}
