// Package simshop runs real tunnels, HTTP and gRPC servers and their clients on a simulated network, in a synctest bubble.
//
// Clients are in west, and use one service that east and north export. They prefer east, or west if that has Pods. The package
// takes the place of Kubernetes and gossip: it keeps each cluster's endpoints, and tells west of a change after a delay.
//
// net/http's HTTP/2 client holds a mutex while it writes, and a goroutine that waits for a mutex stops the simulated clock. So the
// servers' flow control windows are smaller than the network's, and no write blocks.
package simshop

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/httprule"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/routing/outlier"
	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/simnet"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/tunnel/requests"
)

// The clusters.
const (
	West  = "west"
	East  = "east"
	North = "north"
)

var clusters = []string{West, East, North}

const (
	service            = "web.shop"
	httpPort, grpcPort = 80, 90
	// GossipDelay is how long west takes to learn of changed endpoints.
	GossipDelay = 300 * time.Millisecond
	// DownAfter is when an unreachable cluster counts as down.
	DownAfter = 10 * time.Second
)

// Config describes a Shop.
type Config struct {
	Seed uint64
	// Delay is between clusters, one way.
	Delay time.Duration
	// Layer4 routes connections instead of requests.
	Layer4 bool
	// ClusterIP makes the exporters dial that, and list no Pods.
	ClusterIP bool
	// KubeProxyLag is how long the ClusterIP takes to follow a change of the endpoints.
	KubeProxyLag time.Duration
	// Affine keeps each client on one server.
	Affine bool
	// Ejection is the length of the first one. Zero takes the default.
	Ejection time.Duration
	// Rule applies to all requests. Only its timeouts and retries count.
	Rule httprule.Rule
	// NoOutliers is `outliers.failures: 0`.
	NoOutliers bool
	// HasOneWriter stands for priorities or a failover delay.
	HasOneWriter bool
	// MaxRequests is isthmus.dev/max-requests, by cluster.
	MaxRequests map[string]int
	// HasTwoTunnels gives west a second tunnel Pod. Each connection gets one of them.
	HasTwoTunnels bool
}

// Shop is one run. It ends with its test.
type Shop struct {
	Config
	Network *simnet.Network
	// Tunnel and Metrics are those of west's first tunnel Pod.
	Tunnel  *proxy.Tunnel
	Metrics *prometheus.Registry

	t       *testing.T
	ctx     context.Context
	running sync.WaitGroup
	lastID  atomic.Uint64
	dropped sync.Map // the addresses of Pods that get no SYN

	mu         sync.Mutex
	rng        *rand.Rand
	hosts      int
	ready      map[string][]*Pod  // by cluster
	records    map[string]*record // the same, as west knows it
	proxied    map[string][]*Pod  // the same, as the cluster's kube-proxy knows it
	deliveries map[uint64]int     // by the ID of a request
}

// record is an immutable list of a cluster's ready Pods.
type record struct{ pods []*Pod }

// New starts the tunnels. The clusters have no Pods yet.
func New(t *testing.T, c Config) *Shop {
	s := &Shop{
		Config: c, Network: simnet.New(c.Seed), Metrics: prometheus.NewRegistry(), t: t, ctx: t.Context(), rng: rand.New(rand.NewPCG(c.Seed, 0)),
		ready: map[string][]*Pod{}, records: map[string]*record{West: {}, East: {}, North: {}}, deliveries: map[uint64]int{},
		proxied: map[string][]*Pod{},
	}
	t.Cleanup(func() {
		s.running.Wait()
		time.Sleep(2 * time.Minute) // a goroutine that outlasts this fails the test
	})
	ca := catest.NewP256(t, "prod")
	for _, cluster := range clusters {
		if cluster != West {
			s.Network.Change(West, cluster, func(p *simnet.Path) { p.Delay = c.Delay })
		}
		s.startTunnel(cluster, issue(t, ca, cluster))
	}
	if c.HasTwoTunnels {
		s.startTunnel(West, issue(t, ca, West))
	}
	return s
}

func issue(t *testing.T, ca *trust.Authority, cluster string) *trust.Identity {
	id, _ := catest.Cert{CA: ca, Cluster: cluster, Role: trust.Tunnel, Lifetime: 100 * 24 * time.Hour}.Load(t)
	return id
}

func tunnelAddr(cluster string) string {
	return fmt.Sprintf("192.0.2.%d:7947", slices.Index(clusters, cluster)+1)
}

var (
	virtualIP = netip.MustParseAddr("10.96.0.1") // in west
	clusterIP = netip.MustParseAddr("10.96.0.2") // in the other clusters
)

func (s *Shop) startTunnel(cluster string, id *trust.Identity) {
	host, _ := s.newHost(cluster)
	r := &router{shop: s}
	cfg := proxy.Config{
		Identity: id, Router: r, Gate: gate{shop: s, cluster: cluster}, Identifier: identifier{},
		Port: host.Listen(tunnelAddr(cluster)), Logger: slog.New(slog.DiscardHandler),
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			to := s.translate(cluster, netip.MustParseAddrPort(address))
			if _, isDropped := s.dropped.Load(to.Addr()); isDropped {
				<-ctx.Done()
			}
			return host.Dial(ctx, to.String())
		},
	}
	var perRequest *requests.Server
	isFirstInWest := cluster == West && s.Tunnel == nil
	if isFirstInWest {
		cfg.Registerer = s.Metrics
	}
	if cluster == West {
		perRequest = requests.New(r, cfg.Registerer)
		cfg.Requests = perRequest
	}
	tunnel, err := proxy.New(cfg)
	require.NoError(s.t, err)
	r.tunnel = tunnel
	ended, end := context.WithCancel(context.Background())
	s.running.Go(func() {
		defer end()
		_ = tunnel.Run(s.ctx) // fails only if its port is lost
	})
	if cluster != West {
		return
	}
	if isFirstInWest {
		s.Tunnel = tunnel
	}
	perRequest.Tunnel = tunnel
	s.running.Go(func() { perRequest.Run(s.ctx, ended, 0) })
	for _, port := range []uint16{httpPort, grpcPort} {
		l := host.Listen(netip.AddrPortFrom(virtualIP, port).String())
		s.running.Go(func() { tunnel.Forward(l, proxy.Target{Service: service, Port: port}) })
	}
}

// newHost returns a host with an address of its own.
func (s *Shop) newHost(cluster string) (*simnet.Host, netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts++
	addr := netip.AddrFrom4([4]byte{10, 1, byte(s.hosts >> 8), byte(s.hosts)})
	return s.Network.Host(cluster, addr), addr
}

// translate replaces the ClusterIP by a random ready Pod, as kube-proxy does.
func (s *Shop) translate(cluster string, to netip.AddrPort) netip.AddrPort {
	s.mu.Lock()
	defer s.mu.Unlock()
	ready := s.proxied[cluster]
	if to.Addr() != clusterIP || len(ready) == 0 {
		return to
	}
	return netip.AddrPortFrom(ready[s.rng.IntN(len(ready))].addr, to.Port())
}

// setReady adds a Pod to its cluster's endpoints, or removes it.
func (s *Shop) setReady(p *Pod, isReady bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	pods := slices.DeleteFunc(slices.Clone(s.ready[p.Cluster]), func(other *Pod) bool { return other == p })
	if isReady {
		pods = append(pods, p)
	}
	s.ready[p.Cluster] = pods

	if s.KubeProxyLag == 0 {
		s.proxied[p.Cluster] = pods
	} else {
		time.AfterFunc(s.KubeProxyLag, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.proxied[p.Cluster] = s.ready[p.Cluster]
		})
	}
	time.AfterFunc(GossipDelay, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.records[p.Cluster] = &record{s.ready[p.Cluster]}
	})
}

// Cut partitions a cluster from west, or ends that.
func (s *Shop) Cut(cluster string, isCut bool) {
	s.Network.Change(West, cluster, func(p *simnet.Path) { p.Cut = isCut })
}

// IsEjectedForAll reports whether new clients of the HTTP port avoid a cluster.
func (s *Shop) IsEjectedForAll(cluster string) bool {
	return s.Tunnel.IsEjected(proxy.Target{Service: service, Port: httpPort}, cluster, outlier.Scope{})
}

// Deliveries returns how many servers have begun to process a request.
func (s *Shop) Deliveries(r Result) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.deliveries[r.ID]
}
