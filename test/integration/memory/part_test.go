package memory

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/transport"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestHostilePart checks that remote watchers and agents survive a member that publishes far too much. They keep
// answering, also after a restart from a snapshot of all of it.
func TestHostilePart(t *testing.T) {
	watcher, agent := cluster.DeployedWatcher(t), cluster.DeployedAgent(t)
	s := cluster.Make(t,
		cluster.Spec{Name: "west", WatcherEnv: watcher.Env, AgentEnv: agent.Env},
		cluster.Spec{Name: "east", WatcherEnv: watcher.Env, AgentEnv: agent.Env})
	west, east := s.Clusters[0], s.Clusters[1]
	peaks := map[*cluster.Process]func() int64{}
	start := func(p *cluster.Process, d cluster.Deployed) {
		p.Start()
		peaks[p] = confine(t, p, d.Memory)
	}
	for _, c := range s.Clusters {
		start(c.Watcher, watcher)
		start(c.Agent, agent)
	}
	west.Sees(west, east)
	east.Sees(west, east)
	evil := member(t, s.Add(cluster.Spec{Name: "evil"}), west, east)

	ready := 0
	alive := func(t *testing.T) {
		// A change that comes through shows that all are at work.
		ready++
		marker := cluster.Service{Namespace: "shop", Name: fmt.Sprint("after-", ready), Ready: 1}
		east.Export(marker)
		west.Answers(marker.Name+".shop.global.", "A", east.Gateway)
		for _, peak := range peaks {
			peak()
		}
	}
	address := discovery.Gateway{Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")}, Kind: discovery.GatewayStatic, Check: discovery.CheckNone}
	forAgent := 1_900
	if need.FullSize() {
		forAgent = 19_000 // as many as it takes
	}
	for _, part := range []struct { // in growing numbers: a publisher holds the loss of many services
		name          string
		services      int
		metric, label string // of the watcher: rises when it has the part, or refuses it
	}{
		{"within an agent's limit", forAgent, "isthmus_replica_pulls_total", "applied"},
		{"as large as a watcher takes", 37_000, "isthmus_replica_pulls_total", "applied"},
		{"larger than anybody takes", 42_000, "isthmus_replica_refused_total", "limit"},
	} {
		s.Step(part.name, func(t *testing.T) {
			gateways := slices.Repeat([]discovery.Gateway{address}, 60)
			u := discovery.Update{Whole: true, Cluster: &discovery.Cluster{Name: "evil", UID: "evil"}}
			for i := range part.services {
				u.Services = append(u.Services, &discovery.Service{
					Namespace: "evil", Name: fmt.Sprint("s", i), Kind: discovery.KindClusterIP, Gateways: gateways, ExportedAt: int64(i + 1),
				})
			}
			kind := map[bool]string{true: "result", false: "reason"}[part.label == "applied"]
			before := west.Metric(part.metric, kind, part.label)
			evil(u)
			west.Reaches(before+1, part.metric, kind, part.label)
			west.Answers("s0.evil.global.", "TXT", "NODATA")
			alive(t)
		})
	}
	s.Step("restart", func(t *testing.T) {
		west.Agent.Stop()
		west.Watcher.Stop()
		start(west.Agent, agent) // with its copy of the table
		start(west.Watcher, watcher)
		west.Sees(west, east)
		alive(t)
	})
}

// member joins the pool as a cluster's watcher does, but without limits. It returns
// the function that publishes the cluster's part.
func member(t *testing.T, as *cluster.Cluster, through ...*cluster.Cluster) (publish func(discovery.Update)) {
	t.Helper()
	name := as.Name + "-0." + as.Name
	carrier, err := transport.Listen(transport.Config{Listen: as.Gossip, Name: name, Identity: as.Identity()})
	require.NoError(t, err)
	r, err := replica.New(replica.Config{Member: name, Identity: as.Identity(), Table: discovery.NewTable(), Limits: part.LimitsFor(1 << 40)})
	require.NoError(t, err)
	var seeds []string
	for _, c := range through {
		seeds = append(seeds, c.Gossip)
	}
	pool, err := gossip.New(gossip.Config{Name: name, Advertise: as.Gossip, Join: seeds, Transport: carrier, Handler: r})
	require.NoError(t, err)
	r.Attach(peers{pool})
	publisher := r.NewPublisher()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{
		carrier.Run, pool.Run, r.Run, publisher.Run,
		func(ctx context.Context) error { return r.Serve(ctx, carrier.GRPC()) },
		func(ctx context.Context) error { return publisher.Lead(ctx, epochs{}) },
	} {
		running.Go(func() { _ = run(ctx) })
	}
	t.Cleanup(func() { cancel(); running.Wait() })
	return publisher.Update
}

type peers struct{ *gossip.Pool }

func (p peers) Peers() (out []replica.Peer) {
	for _, m := range p.Members() {
		if !m.Self {
			out = append(out, replica.Peer{Name: m.Name, Cluster: m.Cluster, Addr: m.Addr})
		}
	}
	return out
}

type epochs struct{}

func (epochs) NextEpoch(_ context.Context, atLeast uint64) (uint64, error) { return atLeast + 1, nil }
