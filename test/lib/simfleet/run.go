package simfleet

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/coredns/coredns/plugin"
	"github.com/coredns/coredns/plugin/pkg/dnstest"
	"github.com/coredns/coredns/plugin/test"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/schedule"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/watcher/monitor"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/simnet"
)

// Serve starts the plugin with the zone global and the MCS zone clusterset.local.
type Serve func(from *replica.Subscriber, random func() uint64) plugin.Handler

// virtualIP leads to the local tunnel, for all services.
var virtualIP = netip.MustParseAddr("172.16.0.1")

var discard = slog.New(slog.DiscardHandler)

// simulation is a running fleet.
type simulation struct {
	*fleet
	t         *testing.T
	network   *simnet.Network
	listening map[netip.AddrPort]*export
	active    atomic.Pointer[fault]
	watchers  []atomic.Pointer[watcher]
	epoch     atomic.Uint64
	known     atomic.Value // the []string that the local watcher has stored

	proxy   proxy
	rollout atomic.Pointer[rollout]
	// lacksVirtualIPs reports that the API server refuses the virtual IPs that point to the tunnel.
	lacksVirtualIPs atomic.Bool
	log             logbuffer.Buffer // of the local watcher

	agent        plugin.Handler
	isAgentStale func() bool
	hasAgent     atomic.Bool     // agent is set
	draw         uint64          // the agent's random number
	tunnel       *answer.Decider // decides as the local tunnel does
}

func start(t *testing.T, f *fleet, serve Serve) *simulation {
	s := &simulation{fleet: f, t: t, network: simnet.New(1), listening: map[netip.AddrPort]*export{}}
	s.watchers = make([]atomic.Pointer[watcher], len(f.clusters))
	s.active.Store(&fault{})
	s.proxy.services = map[discovery.Key]virtual.Existing{}
	s.proxy.slices = map[discovery.Key][]*discoveryv1.EndpointSlice{}
	s.proxy.endpoints = map[netip.Addr][]netip.Addr{}
	for cluster := range f.clusters {
		for _, e := range f.exportsOf(cluster) {
			for _, addr := range e.addrs {
				s.listening[netip.AddrPortFrom(addr, e.port)] = e
			}
		}
	}

	for cluster := range slices.Backward(f.clusters) {
		s.startWatcher(cluster)
		time.Sleep(time.Duration(f.random.Int64N(int64(10 * time.Second)))) // so that heartbeats are not in step
	}
	s.startAgent(serve)
	return s
}

// inject replaces the fault.
func (s *simulation) inject(f *fault) {
	s.active.Store(f)
	for a, from := range s.clusters {
		for b, to := range s.clusters[:a] {
			s.network.Change(from.Name, to.Name, func(p *simnet.Path) { p.Cut = f.separates(a, b) })
		}
	}
	s.announcePeers()
}

func (s *simulation) announcePeers() {
	for i := range s.watchers {
		if w := s.watchers[i].Load(); w != nil {
			w.PeersChanged()
		}
	}
}

// spawn runs the parts of a process until the returned function is called, or the test ends.
func (s *simulation) spawn(host *simnet.Host, parts ...func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	for _, run := range parts {
		running.Go(func() { _ = run(ctx) }) // the answers show a part that has failed
	}
	stop = sync.OnceFunc(func() {
		cancel()
		host.Kill()
		running.Wait()
	})
	s.t.Cleanup(stop)
	return stop
}

// NextEpoch implements replica.Epochs.
func (s *simulation) NextEpoch(context.Context, uint64) (uint64, error) { return s.epoch.Add(1), nil }

// Known implements replica.Memory.
func (s *simulation) Known(context.Context) ([]string, error) {
	clusters, _ := s.known.Load().([]string)
	return clusters, nil
}

// Remember implements replica.Memory.
func (s *simulation) Remember(_ context.Context, clusters []string) error {
	s.known.Store(clusters)
	return nil
}

// watcher is the only one of a cluster. It stands in for memberlist as the replica's network.
type watcher struct {
	*replica.Replica
	publisher  *replica.Publisher
	simulation *simulation
	cluster    int
	peer       replica.Peer
	stop       func()
}

func (w *watcher) reachable() (all []*watcher) {
	for i := range w.simulation.watchers {
		other := w.simulation.watchers[i].Load()
		if other != nil && i != w.cluster && !w.simulation.active.Load().separates(i, w.cluster) {
			all = append(all, other)
		}
	}
	return all
}

func (w *watcher) Peers() (all []replica.Peer) {
	for _, other := range w.reachable() {
		all = append(all, other.peer)
	}
	return all
}

func (w *watcher) Send(member string, message []byte) error {
	for _, other := range w.reachable() {
		if other.peer.Name == member {
			go other.HandleMessage(w.peer.Name, slices.Clone(message))
		}
	}
	return nil
}

func (s *simulation) identity(cluster int, role trust.Role) *trust.Identity {
	identity, err := trust.Insecure(trust.ID{Clusterset: "test", Cluster: s.clusters[cluster].Name, Role: role})
	require.NoError(s.t, err)
	return identity
}

func dialerOf(host *simnet.Host) replica.Dialer {
	return func(ctx context.Context, to replica.Peer) (net.Conn, error) { return host.Dial(ctx, to.Addr) }
}

func (s *simulation) startWatcher(cluster int) {
	record, address, table := s.clusters[cluster], gossipAddress(cluster), discovery.NewTable()
	host := s.network.Host(record.Name, address.Addr())
	routing, err := s.routing().Encode()
	require.NoError(s.t, err)

	w := &watcher{simulation: s, cluster: cluster}
	w.peer = replica.Peer{Name: "w." + record.Name, Cluster: record.Name, Addr: address.String()}
	w.Replica, err = replica.New(replica.Config{
		Member: w.peer.Name, Identity: s.identity(cluster, trust.Watcher), Table: table, Dial: dialerOf(host),
		ExpectPeers: cluster < len(s.clusters)-1,
		Viewer: discovery.Viewer{
			Cluster: record.Name, Network: record.Network, Locality: record.Locality, Routing: routing, IPFamilies: ipfamily.DualStack,
		},
	})
	require.NoError(s.t, err)
	w.Attach(w)

	update := discovery.Update{Whole: true, Cluster: record}
	for _, e := range s.exportsOf(cluster) {
		require.NoError(s.t, e.record.Validate())
		update.Services = append(update.Services, e.record)
	}
	w.publisher = w.NewPublisher()
	w.publisher.Update(update)

	listener := host.Listen(w.peer.Addr)
	parts := []func(context.Context) error{
		w.Run, w.publisher.Run,
		func(ctx context.Context) error { return w.publisher.Lead(ctx, s) },
		func(ctx context.Context) error { return w.Serve(ctx, listener) },
	}
	if cluster == localCluster {
		w.RememberIn(s)
		checks := s.newMonitor(w, table)
		source := answer.Source{Table: table, Viewer: w.View, Gateways: w.Gateways, Heard: w.Heard, Liveness: checks.Liveness}
		decider := answer.New(source, discard)
		plan := func(ctx context.Context) error { return s.planVirtualIPs(ctx, w, table, decider) }
		parts = append(parts, checks.Run, decider.Run, plan)
		parts = append(parts, w.reporters(host, source, decider, checks.Prober)...)
	}
	w.stop = s.spawn(host, parts...)
	s.watchers[cluster].Store(w)
	s.announcePeers()
}

func (s *simulation) stopWatcher(cluster int) { s.watchers[cluster].Swap(nil).stop() }

func (s *simulation) setVirtualIPs(w *watcher, toGateways map[discovery.Key][]netip.Addr) {
	addrs, ports := map[discovery.Key][]netip.Addr{}, map[discovery.Key][]discovery.VirtualPort{}
	maps.Copy(addrs, toGateways)
	for _, e := range s.exportsOf(victim) {
		if e.kind == byTunnel {
			addrs[e.key()] = []netip.Addr{virtualIP}
			ports[e.key()] = []discovery.VirtualPort{{Protocol: e.protocols[0], Port: 80, At: uint16(20000 + e.number)}}
			if s.lacksVirtualIPs.Load() {
				delete(addrs, e.key())
			}
		}
	}
	w.LeadVirtualIPs(addrs, ports)
}

func (s *simulation) newMonitor(w *watcher, table *discovery.Table) *monitor.Monitor {
	checks := probe.Config{
		Logger:  s.logger(),
		Rates:   schedule.Rates{Total: totalRate, Group: clusterRate, Address: addressRate},
		Resolve: func(_ context.Context, host string) ([]netip.Addr, error) { return s.hosts[host], nil },
		Dial: func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
			conn, _ := net.Pipe()
			return conn, s.connect(ctx, to)
		},
		// This stands in for the TLS handshake of all tunnels.
		Relayed: func(ctx context.Context, t probe.Target) (time.Duration, error) {
			return roundTrip(t.Addr), s.connect(ctx, netip.AddrPortFrom(t.Addr, t.Port))
		},
	}
	m, err := monitor.New(monitor.Config{Cluster: w.peer.Cluster, Table: table, Replica: w.Replica, Members: w.Peers, Checks: checks})
	require.NoError(s.t, err)
	return m
}

func roundTrip(to netip.Addr) time.Duration {
	return time.Duration(clusterOf(to)) * 12 * time.Millisecond
}

// connect is the network of the local watcher's checks.
func (s *simulation) connect(ctx context.Context, to netip.AddrPort) error {
	if r := s.rollout.Load(); r != nil && r.hasPort(to) {
		return r.connect(ctx, to.Addr())
	}

	f, e := s.active.Load(), s.listening[to]
	isGossip := to == gossipAddress(clusterOf(to.Addr()))
	if e == nil && !isGossip {
		s.t.Errorf("the watcher has dialled %s, which no record has", to)
	}

	isDropped := f.separates(localCluster, clusterOf(to.Addr()))
	if e != nil {
		isDenied := e.kind == byEndpoint && (s.hasPolicy || f.kind == newPolicy)
		isDropped = isDenied || f.breaks(e, to.Addr())
	}
	if isDropped {
		<-ctx.Done()
		return ctx.Err()
	}

	backoff.Sleep(ctx, roundTrip(to.Addr()))
	if e != nil && e.kind == byEndpoint && !e.hasTCP() {
		return syscall.ECONNREFUSED
	}
	return ctx.Err()
}

func (s *simulation) startAgent(serve Serve) {
	host := s.network.Host(agentsNode, netip.MustParseAddr("10.0.0.2"))
	agent, err := replica.NewSubscriber(replica.SubscriberConfig{
		Watchers: []string{gossipAddress(localCluster).String()}, Identity: s.identity(localCluster, trust.Agent),
		Table: discovery.NewTable(), Dial: dialerOf(host),
	})
	require.NoError(s.t, err)

	s.tunnel = answer.New(answer.Source{Table: agent.Table(), Viewer: agent.View, Gateways: agent.Gateways, Heard: agent.Heard}, discard)
	s.spawn(host, agent.Run, s.tunnel.Run)
	s.isAgentStale = agent.Stale
	s.agent = serve(agent, func() uint64 { return s.draw })
	s.hasAgent.Store(true)
}

// draws is how often a name is queried, with evenly spaced random numbers. That finds each cluster with a share of 3 %.
const draws = 34

// resolve returns all addresses that the clients of a name connect to.
func (s *simulation) resolve(n name) map[netip.Addr]bool {
	types := []uint16{dns.TypeA}
	if s.isDualStack {
		types = append(types, dns.TypeAAAA)
	}

	found := map[netip.Addr]bool{}
	for _, qtype := range types {
		for addr := range s.divide(n, qtype, draws) {
			found[addr] = true
		}
	}
	return found
}

// divide returns each address's part of the connections to a name, whether direct or through kube-proxy or the local tunnel.
func (s *simulation) divide(n name, qtype uint16, queries uint64) map[netip.Addr]float64 {
	reached := map[netip.Addr]float64{}
	for addr, part := range s.lookUp(n, qtype, queries) {
		if addr == virtualIP {
			s.addTunnelled(reached, n.key(), part)
		} else {
			addEvenly(reached, s.proxy.forward(addr), part)
		}
	}
	return reached
}

// lookUp returns each address's part of the answers for a name.
func (s *simulation) lookUp(n name, qtype uint16, queries uint64) map[netip.Addr]float64 {
	answered := map[netip.Addr]float64{}
	query := new(dns.Msg).SetQuestion(n.text, qtype).SetEdns0(4096, false)
	for i := range queries {
		s.draw = math.MaxUint64 / queries * i
		addEvenly(answered, s.exchange(query), 1/float64(queries))
	}
	return answered
}

func addEvenly(parts map[netip.Addr]float64, addrs []netip.Addr, part float64) {
	for _, addr := range addrs {
		parts[addr] += part / float64(len(addrs))
	}
}

func (s *simulation) exchange(query *dns.Msg) (addrs []netip.Addr) {
	recorder := dnstest.NewRecorder(&test.ResponseWriter{TCP: true})
	if _, err := s.agent.ServeDNS(s.t.Context(), recorder, query); err != nil || recorder.Msg == nil {
		return nil
	}
	for _, record := range recorder.Msg.Answer {
		switch record := record.(type) {
		case *dns.A:
			addrs = append(addrs, netip.AddrFrom4([4]byte(record.A.To4())))
		case *dns.AAAA:
			addrs = append(addrs, netip.AddrFrom16([16]byte(record.AAAA)))
		}
	}
	return addrs
}

// addTunnelled adds the addresses that the local tunnel would try first.
func (s *simulation) addTunnelled(parts map[netip.Addr]float64, key discovery.Key, part float64) {
	ranking := serving.World{Source: s.tunnel}.Decide(serving.Query{Name: serving.Name{Target: serving.Target{Service: key}}})
	for _, b := range ranking.Backends {
		if b.Share == 0 {
			continue
		}
		only := &discovery.Entry{Key: key, Candidates: []discovery.Candidate{{Cluster: b.Cluster, Service: b.Export.Service}}}
		hops := s.tunnel.View().Resolve(nil, only)[0].Hops
		for _, hop := range hops {
			parts[hop.Addr] += part * b.Share / float64(len(hops))
		}
	}
}
