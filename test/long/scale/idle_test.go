package scale

import (
	"crypto/elliptic"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// BenchmarkScaleIdle measures a watcher and an agent among 1,000 clusters that send only heartbeats, for each curve of the CA.
func BenchmarkScaleIdle(b *testing.B) {
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384()} {
		b.Run(curve.Params().Name, func(b *testing.B) {
			for b.Loop() {
				measureIdle(b, curve)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func measureIdle(b *testing.B, curve elliptic.Curve) {
	const remoteClusters = 999
	authority, err := trust.NewAuthorityOn(curve, cluster.Name)
	require.NoError(b, err)
	w := &world{t: b, set: cluster.New(b)}
	w.set.Authority = authority

	w.crowd = newCrowd(b, authority, crowdSize{clusters: remoteClusters, services: 1, watchers: 1, members: 100}, makeService)
	w.west = w.set.Add(cluster.Spec{
		Name: "west", Seeds: w.crowd.seeds(), WatcherEnv: cluster.DeployedWatcher(b).Env, AgentEnv: cluster.DeployedAgent(b).Env,
	})

	began := time.Now()
	w.west.Watcher.Start()
	w.wait("the watcher has all", func() bool {
		return w.west.WatcherReady() && w.west.Metric("isthmus_table_clusters") > remoteClusters
	})
	b.ReportMetric(time.Since(began).Seconds(), "sync-s")

	began = time.Now()
	w.west.Agent.Start()
	w.wait("the agent is ready", w.west.AgentReady)
	b.ReportMetric(time.Since(began).Seconds(), "agent-sync-s")
	time.Sleep(2 * roundLasts) // until the watcher has connected to its peers

	countHeartbeats := func() float64 { return w.west.Metric("isthmus_replica_announcements_total", "outcome", "heartbeat") }
	heartbeats := countHeartbeats()
	var watcher, agent []float64
	for range rounds {
		watcherBefore, agentBefore := w.usage(w.west.Watcher), w.usage(w.west.Agent)
		time.Sleep(roundLasts)
		watcher = append(watcher, percent(w.usage(w.west.Watcher).processor-watcherBefore.processor, roundLasts))
		agent = append(agent, percent(w.usage(w.west.Agent).processor-agentBefore.processor, roundLasts))
	}

	b.ReportMetric((countHeartbeats()-heartbeats)/(rounds*roundLasts).Seconds(), "heartbeats/s")
	slices.Sort(watcher)
	slices.Sort(agent)
	b.ReportMetric(watcher[rounds/2], "watcher-%")
	b.ReportMetric(agent[rounds/2], "agent-%")
}
