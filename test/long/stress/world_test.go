package stress

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/access"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/proxytest"
	"github.com/isthmus-dns/isthmus/test/lib/simnet"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/tunnel/relay"
	"github.com/isthmus-dns/isthmus/tunnel/requests"
)

// The clusters. West and south have clients. East has two replicas behind a load balancer. North is private, behind the relay hub.
const west, south, east, north, hub = "west", "south", "east", "north", "hub"

var clusters = []string{west, south, east, north, hub}

const handover, grace = 2 * time.Second, 20 * time.Second

// tunnelAddr is the address of a cluster's load balancer.
func tunnelAddr(cluster string) string {
	return fmt.Sprintf("192.0.2.%d:7947", slices.Index(clusters, cluster)+1)
}

// certificates are the files of each cluster. They are issued once, at the time at which each bubble begins.
type certificates map[string]trust.Files

func issue(t *testing.T, dir string) certificates {
	ca := catest.NewP256(t, "prod")
	all := certificates{}
	for _, name := range clusters {
		all[name] = catest.Files(dir, name)
		catest.Cert{CA: ca, Cluster: name, Role: trust.Tunnel, Lifetime: 100 * 24 * time.Hour}.Write(t, all[name])
	}
	return all
}

// world is one run.
type world struct {
	*schedule
	*judge
	net        *simnet.Network
	identities map[string]*trust.Identity
	logs       logbuffer.Buffer

	ended   context.Context // clients and servers that hold out give up
	end     context.CancelFunc
	running sync.WaitGroup // processes and servers
	closers []func() error

	mu          sync.Mutex
	replicas    map[string][]*replica // the current ones of each cluster
	all         []*replica
	hosts       int
	revocations []trust.Revocation
}

// replica is a tunnel process.
type replica struct {
	*proxy.Tunnel
	cluster  string
	host     *simnet.Host
	registry *prometheus.Registry
	stop     context.CancelFunc
}

func newWorld(t *testing.T, files certificates, s *schedule) *world {
	w := &world{schedule: s, judge: newJudge(), net: simnet.New(s.seed), identities: map[string]*trust.Identity{}, replicas: map[string][]*replica{}}
	w.ended, w.end = context.WithCancel(context.Background())
	for i, name := range clusters {
		var err error
		w.identities[name], err = trust.Load(files[name], "prod")
		require.NoError(t, err)
		for _, other := range clusters[:i] {
			w.net.Change(name, other, func(p *simnet.Path) { p.Delay = s.delay })
		}
	}
	w.startServers()
	for _, name := range []string{hub, east, east, north, west, south} {
		w.replicas[name] = append(w.replicas[name], w.start(name))
	}
	return w
}

// newHost returns a host with an address of its own.
func (w *world) newHost(site string) *simnet.Host {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hosts++
	return w.net.Host(site, netip.AddrFrom4([4]byte{10, 1, byte(w.hosts >> 8), byte(w.hosts)}))
}

// start starts a tunnel process, wired as `isthmus tunnel` does it.
func (w *world) start(cluster string) *replica {
	ctx, stop := context.WithCancel(context.Background())
	r := &replica{cluster: cluster, host: w.newHost(cluster), registry: prometheus.NewRegistry(), stop: stop}
	id, log := w.identities[cluster], slog.New(slog.NewTextHandler(&w.logs, nil)).With("at", cluster)
	server := relay.NewServer(relay.Config{
		Identity: id, Directory: directory{}, Siblings: func(context.Context) []string { return nil }, Dial: r.host.Dial, Limits: relay.DefaultLimits(), Logger: log,
	})
	client := &relay.Client{Identity: id, Dial: r.host.Dial}
	router := &requestRules{rules: rules{cluster: cluster}}
	cfg := proxy.Config{
		Identity: id, Router: router, Gate: router, Authorizer: router, Relays: relays{server, client},
		Handover: handover, Grace: grace, Limits: w.limits, Logger: log, Registerer: r.registry,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			if network == "udp" {
				return newUDPServer(), nil
			}
			return r.host.Dial(ctx, address)
		},
	}
	if cluster != north {
		cfg.Port = r.host.Listen(tunnelAddr(cluster))
	}
	perRequest := requests.New(router, nil)
	cfg.Requests = perRequest
	var err error
	if r.Tunnel, err = proxy.New(cfg); err != nil {
		panic(err)
	}
	server.Accept = r.ServeLink
	perRequest.Tunnel = r.Tunnel
	router.tunnel = r.Tunnel
	ended, end := context.WithCancel(context.Background())
	w.running.Go(func() { defer end(); _ = r.Run(ctx) }) // a killed one has lost its port
	switch cluster {
	case north:
		private := &relay.Private{
			Client: client, Relays: func() []string { return []string{hub} }, Accept: r.ServeLink, Leaving: r.LeaveRelay, Logger: log,
			Hops: func(string) []relay.Hop { return []relay.Hop{{Relay: hub, Addr: tunnelAddr(hub)}} },
		}
		w.running.Go(func() { private.Run(ctx) })
	case hub:
		w.running.Go(func() {
			server.Run(ctx)
			time.Sleep(handover)
			server.AnnounceLeave(context.Background()) // it has no sibling, so it tells its own attachments before it ends them
			time.Sleep(time.Millisecond)
			server.Leave()
		})
	case west, south:
		w.running.Go(func() { perRequest.Run(ctx, ended, handover) })
		for _, s := range services {
			l := r.host.Listen(s.virtualIP(cluster))
			w.running.Go(func() { r.Forward(l, proxy.Target{Service: s.name, Port: 80}) })
			web := r.host.Listen(atHTTPPort(s.virtualIP(cluster)))
			w.running.Go(func() { r.Forward(web, proxy.Target{Service: s.name, Port: httpPort}) })
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = append(w.all, r)
	return r
}

func (w *world) replica(cluster string, i int) *replica {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replicas[cluster][i%len(w.replicas[cluster])]
}

// replace starts a successor of a replica, and returns the old one.
func (w *world) replace(cluster string, i int) (old *replica) {
	next := w.start(cluster)
	w.mu.Lock()
	defer w.mu.Unlock()
	all := w.replicas[cluster]
	old, all[i%len(all)] = all[i%len(all)], next
	return old
}

// revoke revokes a cluster's certificate everywhere. Any revocation makes all tunnels replace their links.
func (w *world) revoke(cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.revocations = append(w.revocations, trust.Revocation{Cluster: cluster, IssuedBefore: time.Now().Add(time.Second)})
	for name, id := range w.identities {
		if name != cluster {
			id.Ledger().Configure(w.revocations)
		}
	}
}

// shutDown returns when all processes and servers have ended.
func (w *world) shutDown() {
	for _, r := range w.all {
		r.stop()
	}
	for _, closer := range w.closers {
		_ = closer()
	}
	w.running.Wait()
}

// gauge returns the sum of a metric.
func (r *replica) gauge(name string) (sum int) {
	families, _ := r.registry.Gather() // partial results are still returned
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.Metric {
				sum += int(m.GetGauge().GetValue())
			}
		}
	}
	return sum
}

// rules are a cluster's Router, Gate and Authorizer. They never change, so the tunnels learn of each fault by themselves.
type rules struct {
	proxytest.Defaults
	cluster string
	tunnel  *proxy.Tunnel
}

func (r rules) Route(to proxy.Target, _ netip.Addr) []proxy.Peer {
	return proxytest.OrderByObstacle(r.tunnel, to, peersOf(to))
}

// peersOf returns the clusters of a target, in the order of preference.
func peersOf(to proxy.Target) (peers []proxy.Peer) {
	for _, cluster := range serviceNamed(to.Service).clusters {
		peer := proxy.Peer{Cluster: cluster, Addr: tunnelAddr(cluster)}
		if cluster == north {
			peer.Via, peer.Addr = hub, tunnelAddr(hub)
		}
		peers = append(peers, peer)
	}
	return peers
}

func (r rules) Servers(_ string, to proxy.Target) ([]proxy.Server, error) {
	server := netip.MustParseAddrPort(serviceNamed(to.Service).serverAddr(r.cluster))
	return []proxy.Server{{Addr: netip.AddrPortFrom(server.Addr(), to.Port)}}, nil
}

func (rules) Authorize(_ access.Client, to proxy.Target, _ bool) access.Decision {
	if serviceNamed(to.Service).behaviour == forbidden {
		return access.Decision{Outcome: access.Denied, Reason: "no rule allows it"}
	}
	return access.Decision{Outcome: access.Allowed}
}

func (rules) Revoked(access.Client, proxy.Target) string { return "" }

// directory knows that every target is private.
type directory struct{}

func (directory) Relays() error                           { return nil }
func (directory) Admit(string) error                      { return nil }
func (directory) Locate(string, string) ([]string, error) { return nil, nil }

type relays struct {
	*relay.Server
	client *relay.Client
}

func (relays) Protocol() string { return relay.Protocol }

func (r relays) Dial(ctx context.Context, to proxy.Peer) (net.Conn, error) {
	return r.client.Connect(ctx, relay.Hop{Relay: to.Via, Addr: to.Addr}, to.Cluster)
}
