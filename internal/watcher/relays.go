package watcher

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
)

func (w *Watcher) paths() tunnel.Paths {
	return tunnel.Paths{Table: w.table, Cluster: w.config.Cluster}
}

func (w *Watcher) isPrivate() bool { return len(w.config.Via) > 0 }

// relayClient uses a proxy only in a private cluster: others may have HTTPS_PROXY for their API server.
func (w *Watcher) relayClient() *relay.Client {
	if w.isPrivate() {
		return &relay.Client{Identity: w.identity, Dial: w.config.Proxy.Dial}
	}
	return &relay.Client{Identity: w.identity, Dial: relay.Direct}
}

// dialRelay connects to a watcher of a relay, through the relay's tunnel port. If `via` has no address for that, the seeds
// are tried as well.
func (w *Watcher) dialRelay(ctx context.Context, cluster string) (net.Conn, error) {
	client, hops, seeds := w.relayClient(), w.paths().Hops(cluster), w.live.Load().Gossip.Join
	for _, r := range w.config.Relays() {
		if r.Cluster == cluster && r.Address != "" {
			hops, seeds = []relay.Hop{{Relay: cluster, Addr: r.Address}}, nil
		}
	}
	if len(hops)+len(seeds) == 0 {
		return nil, errors.New("no address is known")
	}
	cfg := w.identity.Client(func(id trust.ID) error {
		if id.Cluster != cluster || id.Role != trust.Watcher {
			return fmt.Errorf("want a watcher of %s, got %s", cluster, id)
		}
		return nil
	}, cluster+"."+w.config.Clusterset, replica.ALPN)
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
		return relay.Secure(ctx, conn, address, cfg)
	}
	return relay.Open(ctx, func(ctx context.Context, _ int) (net.Conn, error) {
		return dial.Race(ctx, len(hops)+len(seeds), relay.Stagger, connect)
	})
}

// checkRelayed is the health check of a tunnel behind a relay.
func (w *Watcher) checkRelayed(ctx context.Context, t probe.Target) (time.Duration, error) {
	paths := w.paths()
	via := paths.View().RelayAt(t.Cluster, t.Addr)
	if via == "" {
		return 0, probe.ErrDirect
	}
	hops := paths.Hops(via)
	if via == paths.Cluster {
		hops = w.localHops()
	}
	if len(hops) == 0 {
		return 0, fmt.Errorf("the tunnel of %s has no known address", via)
	}
	if w.isPrivate() && w.config.Proxy.Rejected(hops[0].Addr) { // the open connection would hide that no new one works
		return w.relayClient().CheckAny(ctx, hops, t.Cluster)
	}
	return w.relayChecks.Check(ctx, hops, t.Cluster)
}

// localHops returns the addresses of the local tunnel.
func (w *Watcher) localHops() (hops []relay.Hop) {
	if listen := w.config.Tunnel.Listen; listen != "" {
		return []relay.Hop{{Relay: w.config.Cluster, Addr: dialable(listen)}}
	}
	for _, pod := range w.virtual.tunnels() {
		hops = append(hops, relay.Hop{Relay: w.config.Cluster, Addr: netip.AddrPortFrom(pod.Addr(), config.DefaultTunnelPort).String()})
	}
	return hops
}

// dialable replaces the wildcard in a listen address with loopback.
func dialable(listen string) string {
	host, port, _ := net.SplitHostPort(listen)
	if addr, err := netip.ParseAddr(host); host == "" || err == nil && addr.IsUnspecified() {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port)
}

// localAddress is what a private cluster's watcher advertises to its siblings.
func (w *Watcher) localAddress(context.Context) (string, error) {
	addrs, err := net.InterfaceAddrs()
	host := "127.0.0.1"
	for _, a := range slices.Backward(addrs) {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			host = n.IP.String()
		}
	}
	_, port, _ := net.SplitHostPort(w.transport.Addr().String())
	return net.JoinHostPort(host, port), err
}

// tunnelProblem says whether all usable addresses of a cluster's tunnel fail their health checks here.
func (w *Watcher) tunnelProblem(cluster string) (problem string) {
	for _, r := range w.gateways.Prober.Snapshot().Usable(cluster) {
		if !r.Target.Tunnel {
			continue
		}
		if r.Status != probe.Down {
			return ""
		}
		problem = "no tunnel answers at " + netip.AddrPortFrom(r.Target.Addr, r.Target.Port).String()
	}
	return problem
}
