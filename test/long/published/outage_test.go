//go:build linux

package published

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	// detectionTime is the target for dropping a dead address, to which caches add the TTL.
	detectionTime = 16 * time.Second
	// failbackDelay is how long a cluster must be healthy before it gets its visitors back.
	failbackDelay = 60 * time.Second
)

func manyHosts() []string {
	var names []string
	for i := range 10 {
		names = append(names, fmt.Sprintf("shop%d.%s", i, zone))
	}
	return names
}

// gossipTimeout covers the moment at which gossip gives a cluster up, and its reports end.
const gossipTimeout = 30 * time.Second

func TestClusterDiesWithItsNameServer(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for _, ttl := range []int{5, 30} {
		t.Run(fmt.Sprint("TTL ", ttl), func(t *testing.T) {
			t.Parallel()
			w := newWeb(t, redirecting)
			w.ttl = ttl
			w.start()
			w.assertFailover("the cluster dies", w.west.die, w.west, w.east)
			w.assertStay(w.east, gossipTimeout)
		})
	}
}

func TestNameServerWithoutWatcher(t *testing.T) {
	fullLength(t)
	t.Parallel()
	w := newWeb(t, redirecting)
	w.start()
	w.east.watcher.Kill()
	w.west.watcher.Kill()
	w.assertStay(w.west, 40*time.Second) // longer than any heartbeat's timeout

	w.assertFailover("the cluster dies", w.west.die, w.west, w.east)
	w.assertStay(w.east, gossipTimeout)
}

func TestOnlyLoadBalancerDies(t *testing.T) {
	fullLength(t)
	t.Parallel()
	w := newWeb(t, redirecting)
	w.start()
	w.assertFailover("the load balancer dies", w.west.loseBalancer, w.west, w.east)
	w.assertPages(w.west.host, w.west, "west")
	w.assertPages(w.east.host, w.west, timedOut)
	w.east.reaches(w.west)
	w.assertStay(w.east, gossipTimeout)
}

func TestApplicationDiesBehindRedirect(t *testing.T) {
	fullLength(t)
	t.Parallel()
	w := newWeb(t, redirecting)
	w.start()
	w.assertFailover("the application dies", w.west.stopPod, w.west, w.east)
	w.assertPages(w.host, w.west, badGateway)
	w.assertStay(w.east, gossipTimeout)
}

// TestLastPodBecomesUnready is not parallel, because other tests' processes would take a part of its second.
func TestLastPodBecomesUnready(t *testing.T) {
	fullLength(t)
	w := newWeb(t, redirecting)
	w.start()

	began := time.Now()
	w.west.setReady(false)
	for _, s := range []*site{w.west, w.east} {
		for _, q := range w.queries() {
			require.Eventually(t, func() bool {
				return w.lookup(s.nameServerFor(q), q.name, q.qtype) == w.east.ingressFor(q)
			}, patience, 5*time.Millisecond)
		}
	}
	took := time.Since(began)
	t.Logf("measured: both name servers switched after %s", took.Round(time.Millisecond))
	require.LessOrEqual(t, took, time.Second)

	w.observe(w.cacheTime() + 2*time.Second) // resolvers count whole seconds
	w.assertStay(w.east, onePageEach)
}

func TestRestartNeverDeniesAHost(t *testing.T) {
	fullLength(t)
	t.Parallel()
	// Resolvers that minimize their queries also look up the empty name above it.
	const onlyInWest = "admin.only." + zone
	for name, tc := range map[string]struct{ westDies, losesState bool }{
		"partition":                {},
		"partition, without state": {losesState: true},
		"outage":                   {westDies: true},
		"outage, without state":    {westDies: true, losesState: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := newInternet(t)
			west, east := in.west, in.east
			in.publish(shop)
			west.publish(onlyInWest)
			in.start(shop, onlyInWest)
			in.awaitAnswer(east.nameServerIP, "unknown."+zone, "NXDOMAIN")
			time.Sleep(10 * time.Second) // for the state to be saved

			direct := in.startVisitors(east.nameServerIP, shop, onlyInWest, "only."+zone)
			cached := in.startVisitors(unboundIP, shop, onlyInWest)
			in.partition()
			if tc.westDies {
				west.die()
			}
			east.watcher.Kill()
			east.nameServer.Kill()
			for _, dir := range east.stateDirs() {
				require.DirExists(t, dir)
				if tc.losesState {
					require.NoError(t, os.RemoveAll(dir))
				}
			}
			east.watcher.Start()
			east.nameServer.Start()
			time.Sleep(75 * time.Second) // agents give up waiting for a missing cluster after 30 s

			assert.Empty(t, with(direct.stop(), "NXDOMAIN"), "east's name server")
			results := cached.stop()
			assert.Empty(t, with(results, "NXDOMAIN", "NODATA"), "Unbound")
			failed := without(results, west.ingressIP, east.ingressIP)
			t.Logf("Unbound: %d of %d lookups failed", len(failed), len(results))
			if tc.westDies {
				assert.Equal(t, east.ingressIP, in.lookup(unboundIP, shop, dns.TypeA))
			} else {
				assert.Empty(t, failed, "west's name server knows all hosts")
			}
			assert.Equal(t, east.ingressIP, in.lookup(east.nameServerIP, shop, dns.TypeA))
		})
	}
}

func TestFlappingPrimary(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for name, fault := range map[string]struct{ down, up func(*site) }{
		"ingress":       {func(s *site) { s.nginx.Kill() }, func(s *site) { s.nginx.Start() }},
		"load balancer": {(*site).loseBalancer, (*site).heal},
		"Pod":           {func(s *site) { s.setReady(false) }, func(s *site) { s.setReady(true) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWeb(t, redirecting)
			w.start()
			time.Sleep(w.cacheTime() + time.Second) // each visitor has begun by then, and has seen west

			var recovered time.Time
			for range 3 {
				fault.down(w.west)
				time.Sleep(15 * time.Second)
				recovered = time.Now()
				fault.up(w.west)
				time.Sleep(15 * time.Second)
			}

			end := recovered.Add(failbackDelay + detectionTime + w.cacheTime())
			for server, results := range w.observe(time.Until(end)) {
				w.assertSwitchesOnce(server, results, recovered)
			}
			w.assertStay(w.west, onePageEach)
		})
	}
}

// assertSwitchesOnce checks that each query has moved to east once, and has returned only after west's last recovery.
func (w *web) assertSwitchesOnce(server string, results []result, recovered time.Time) {
	var returns []time.Duration
	for _, q := range w.queries() {
		got := switches(filter(results, func(r result) bool { return r.query == q && !w.leavesOutIPv6(r) }))
		if !assert.Len(w.t, got, 2, "%s, %s: one switch to the standby, and one back after %s", server, q, recovered.UTC()) {
			continue
		}
		assert.Equal(w.t, "east", got[0].page, "%s: %s", server, got[0])
		assert.Equal(w.t, "west", got[1].page, "%s: %s", server, got[1])
		returns = append(returns, got[1].received.Sub(recovered))
	}

	if len(returns) > 0 {
		first, last := slices.Min(returns), slices.Max(returns)
		w.t.Logf("measured: %s: one switch, and back %.1f to %.1f s after the last recovery", server, first.Seconds(), last.Seconds())
		assert.GreaterOrEqual(w.t, first, failbackDelay, server)
	}
}

// Whenever the fault ends, a third of the staggered hosts pass two checks of their standby before the first one of their primary.
func TestSharedFaultMovesNoHost(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for name, fault := range map[string]struct {
		down, up func(*site)
		page     string
	}{
		"applications": {(*site).stopPod, (*site).startPod, badGateway},
		"ingresses":    {func(s *site) { s.drop("input", "tcp dport {80, 443}") }, (*site).heal, timedOut},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var staggered []publishedHost
			for i := range 12 {
				staggered = append(staggered, publishedHost{name: fmt.Sprintf("more%d.%s", i, zone), hasIPv4: true, declaresTLS: true})
			}
			w := newWeb(t, redirecting)
			w.start(staggered...)

			assertNoMove := func(phase string) {
				for server, results := range w.observe(detectionTime + 2*w.cacheTime()) {
					w.assertLookupsSucceed(server, results)
					assertNone(t, with(results, w.east.ingressIP, w.east.ingressIPv6), "%s named the standby %s the fault", server, phase)
				}
			}
			fault.down(w.west)
			fault.down(w.east)
			w.assertPages(w.host, w.west, fault.page)
			w.assertPages(w.host, w.east, fault.page)
			assertNoMove("during")

			fault.up(w.east)
			fault.up(w.west)
			assertNoMove("after")
			w.assertStay(w.west, onePageEach)
		})
	}
}
