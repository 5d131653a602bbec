package route_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
	"github.com/isthmus-dns/isthmus/routing/route"
)

func withFailover(s discovery.Service, f discovery.Failover) discovery.Service {
	s.Failover = &f
	return s
}

func waits(wait pathhealth.Wait) pathhealth.ClusterVerdict {
	return pathhealth.ClusterVerdict{Waits: map[string]pathhealth.Wait{string(web): wait}}
}

func standbyIn(cluster string, priority uint32, delay time.Duration) export {
	return export{
		cluster: discovery.Cluster{Name: cluster},
		service: withFailover(behindLoadBalancer, discovery.Failover{Priority: priority, Delay: delay}),
	}
}

func TestShortestFailoverDelay(t *testing.T) {
	w := newWorld(standbyIn("a", 0, time.Hour), standbyIn("b", 1, time.Minute), standbyIn("c", 2, 2*time.Minute), standbyIn("d", 3, 0))
	require.Equal(t, time.Minute, route.FailoverDelay(w.live.Table.Lookup(web)))
}

func TestDelayOfPrimary(t *testing.T) {
	primary := withFailover(behindLoadBalancer, discovery.Failover{Delay: time.Minute})
	noRoute := withFailover(discovery.Service{}, discovery.Failover{Delay: time.Minute})
	podsUntil := func(until int64) discovery.Service {
		s := withFailover(behindLoadBalancer, discovery.Failover{Delay: time.Minute, WaitUntil: until})
		s.Counts = []discovery.ZoneCount{{Total: 1}}
		return s
	}
	at := func(now int64) func(*world) { return func(w *world) { w.live.Now = now } }
	phase := func(p pathhealth.Phase, until int64) pathhealth.Delay {
		return pathhealth.Delay{Phase: p, Until: until}
	}

	running, inherited := waits(pathhealth.Wait{Until: 50}), waits(pathhealth.Wait{Until: 50, IsInherited: true})
	over, standing := waits(pathhealth.Wait{State: pathhealth.Over}), phase(pathhealth.Standing, 0)
	recovery := phase(pathhealth.AwaitsRecovery, 50)

	for _, tt := range []struct {
		name      string
		export    export
		change    func(*world)
		want      pathhealth.Delay
		wantKeeps bool
	}{
		{"it works", export{service: primary}, nil, standing, false},
		{"it fails", export{service: primary, checks: checkFails, verdict: running}, nil, recovery, true},
		{"only the watcher knows of a failed port", export{service: primary, verdict: running}, nil, recovery, true},
		{"no watcher has timed its failure", export{service: primary, checks: checkFails}, nil, phase(pathhealth.AwaitsRecovery, 0), true},
		{
			"only a secondary port passes",
			export{service: withFailover(withTwoPorts, *primary.Failover), checks: checks{"192.0.2.1:80": fails, "192.0.2.1:81": passes}},
			nil, phase(pathhealth.AwaitsRecovery, 0), true,
		},
		{"it has no route", export{service: noRoute}, nil, phase(pathhealth.AwaitsRecovery, 0), false},
		{"the wait is over", export{service: primary, checks: checkFails, verdict: over}, nil, pathhealth.Delay{}, false},
		{
			"it is over for a port",
			export{service: primary, verdict: waits(pathhealth.Wait{State: pathhealth.OverForPorts})},
			nil, standing,
			false,
		},
		{"only its watcher ends a wait", export{service: primary, checks: checkFails, verdict: running}, at(99), recovery, true},
		{"an inherited one runs", export{service: primary, checks: checkFails, verdict: inherited}, at(49), recovery, true},
		{
			"an inherited one ends by the clock",
			export{service: primary, checks: checkFails, verdict: inherited},
			at(50),
			pathhealth.Delay{},
			false,
		},
		{
			"an inherited one that is over for a port stays so",
			export{service: primary, verdict: waits(pathhealth.Wait{State: pathhealth.OverForPorts, IsInherited: true})},
			at(50), standing,
			false,
		},
		{"the waits of clients elsewhere are unknown", export{service: noRoute}, clientsInNorth, pathhealth.Delay{}, false},
		{"no Pod is ready", export{service: podsUntil(70)}, nil, phase(pathhealth.AwaitsPods, 70), false},
		{"its cluster has ended the wait for Pods", export{service: podsUntil(0)}, nil, pathhealth.Delay{}, false},
		{"the wait for Pods ends first", export{service: podsUntil(50), verdict: running}, nil, phase(pathhealth.AwaitsPods, 50), true},
		{"the wait for checks ends first", export{service: podsUntil(51), verdict: running}, nil, recovery, true},
		{"a silent cluster cannot end its own", export{service: podsUntil(40), verdict: running, isSilent: true}, nil, recovery, true},
		{"only the standby states it", export{service: behindLoadBalancer, checks: checkFails, verdict: running}, nil, recovery, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := newWorld(tt.export, standbyIn("south", 1, time.Minute)).with(tt.change).routeTo("east")
			require.Equal(t, tt.want, got.Health.Delay)
			require.Equal(t, tt.wantKeeps, got.Health.KeepsClients)
		})
	}

	t.Run("without a standby, no client waits", func(t *testing.T) {
		require.Equal(t, standing, newWorld(export{service: primary, checks: checkFails}).routeTo("east").Health.Delay)
	})
	t.Run("a view without a table has the delay of the entry", func(t *testing.T) {
		w := newWorld(export{service: primary})
		view := route.New(&w.viewer, *w.live.Table.Records(), route.Live{Cluster: "west"})
		require.Equal(t, standing, view.Resolve(nil, w.live.Table.Lookup(web))[0].Health.Delay)
	})
	t.Run("a part of the service without settings has no standby", func(t *testing.T) {
		w := newWorld(export{service: behindLoadBalancer}, standbyIn("south", 1, time.Minute))
		only := &discovery.Entry{Key: "east." + web, Candidates: []discovery.Candidate{w.exportOf("east")}}
		require.Zero(t, w.view().Resolve(nil, only)[0].Health.Delay)
	})
	t.Run("priorities alone delay nothing", func(t *testing.T) {
		got := newWorld(export{service: behindLoadBalancer, checks: checkFails}, standbyIn("south", 1, 0)).routeTo("east")
		require.Zero(t, got.Health.Delay)
		require.False(t, got.Holds)
	})
}

func TestStandbyAwaitsIncompleteTable(t *testing.T) {
	standby := standbyIn("east", 1, time.Minute)
	for _, tt := range []struct {
		name       string
		exports    []export
		since, now int64
		wantUntil  int64 // -1 if it does not wait
	}{
		{"the table is complete", []export{standby}, 0, 0, -1},
		{"it is not", []export{standby}, 100, 159, 160},
		{"it has not been for the delay", []export{standby}, 100, 160, -1},
		{"the clock has not started", []export{standby}, route.NotTimed, 500, 0},
		{"a primary", []export{standbyIn("east", 0, time.Minute)}, 100, 100, -1},
		{"only another export has a delay", []export{standbyIn("east", 1, 0), standbyIn("south", 2, time.Minute)}, 100, 0, -1},
		{"its primary is known, and decides", []export{standby, standbyIn("south", 0, 0)}, 100, 100, -1},
		{"only an equal is known", []export{standby, standbyIn("south", 1, 0)}, 100, 100, 160},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(tt.exports...)
			w.live.IncompleteSince, w.live.Now = tt.since, tt.now
			want := pathhealth.Delay{Phase: pathhealth.AwaitsTable, Until: tt.wantUntil}
			if tt.wantUntil < 0 {
				want = pathhealth.Delay{Phase: pathhealth.Standing}
			}
			require.Equal(t, want, w.routeTo("east").Health.Delay)
		})
	}

	t.Run("a name with its cluster reaches it, as for replication", func(t *testing.T) {
		w := newWorld(standby)
		w.live.IncompleteSince = 100
		only := &discovery.Entry{Key: "east." + web, Candidates: []discovery.Candidate{w.exportOf("east")}}
		require.Equal(t, pathhealth.Standing, w.view().Resolve(nil, only)[0].Health.Delay.Phase)
	})
}

// TestStartTakesOutNoWorkingCluster: after a start, the first result of one cluster says nothing about the next.
func TestStartTakesOutNoWorkingCluster(t *testing.T) {
	two := behind(loadBalancer("192.0.2.1", "192.0.2.2")...)
	suspect := pathhealth.ClusterVerdict{Suspects: map[pathhealth.Port]bool{
		route.PortOf(discovery.GatewayAddress{AddrPort: netip.MustParseAddrPort("192.0.2.1:80"), Check: discovery.CheckTCP}.Plain()): true,
	}}
	for _, tt := range []struct {
		name      string
		east      export
		isJoining bool
		want      route.HopHealth
		wantHops  []netip.Addr
	}{
		{"an unchecked cluster is usable", export{service: two}, true, route.HopUnknown, addrs("192.0.2.1", "192.0.2.2")},
		{"not so later", export{service: two}, false, route.HopUnchecked, addrs("192.0.2.1", "192.0.2.2")},
		{
			"an address that has failed once is not",
			export{service: two, verdict: suspect},
			true, route.HopUnknown,
			addrs("192.0.2.2"),
		},
		{
			"one that has passed is preferred",
			export{service: two, checks: checks{"192.0.2.1:80": passes}},
			true, route.HopUp,
			addrs("192.0.2.1"),
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(tt.east, export{cluster: discovery.Cluster{Name: "south"}, service: two, checks: checks{"192.0.2.1:80": passes}})
			w.live.Gateways.Joining = tt.isJoining
			w.live.Gateways.Verdicts["east"].IsFirstRound = true
			got := w.routeTo("east")
			require.Equal(t, tt.want, got.Gateway)
			require.Equal(t, tt.wantHops, addrsOf(got.Hops))
		})
	}

	t.Run("a cluster that has had its first round gets no such credit, and one without a verdict does", func(t *testing.T) {
		w := newWorld(export{service: two, checks: checks{"192.0.2.9:80": passes}})
		w.live.Gateways.Joining = true
		require.Equal(t, route.HopUnchecked, w.routeTo("east").Gateway)

		delete(w.live.Gateways.Verdicts, "east")
		require.Equal(t, route.HopUnknown, w.routeTo("east").Gateway)
	})

	t.Run("a suspect is usable if no check is certain to come", func(t *testing.T) {
		w := newWorld(export{service: two, verdict: suspect})
		w.live.Gateways.Clusters = nil
		require.Len(t, w.routeTo("east").Hops, 2)
	})
}
