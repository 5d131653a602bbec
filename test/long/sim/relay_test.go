package sim_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/long/sim"
)

func TestShortRelays(t *testing.T) { checkRelays(t, 5, 20) }

func TestSoakRelays(t *testing.T) {
	soaking(t)
	checkRelays(t, 50, 100, 200)
}

// checkRelays runs growing numbers of private clusters on two relays, with the same 120 changes a minute in all.
func checkRelays(t *testing.T, sizes ...int) {
	var first *sim.Result
	for _, private := range sizes {
		r := run(t, sim.Scenario{Clusters: private + 2, Relays: 2, Services: 10, Load: 120, Link: link(0), Seed: *seed, During: time.Minute})
		sent, last := float64(r.RelaySent.Estimate())/r.During.Seconds(), sim.Quantile(r.Last, 0.99)
		t.Logf("%d private clusters: a relay has %d connections and sends %.1f kB/s; p99 of the last watcher: %s", private, r.RelayConns, sent/1000, last)
		require.Positive(t, r.Changes)
		require.Zero(t, r.Never)
		require.LessOrEqual(t, last, time.Second)
		require.GreaterOrEqual(t, r.RelayConns, 2*private)
		if first == nil {
			first = r
		}
		growth := 1.1 * float64(private) / float64(sizes[0])
		require.LessOrEqual(t, float64(r.RelayConns), growth*float64(first.RelayConns))
		require.LessOrEqual(t, float64(r.RelaySent.Estimate())/float64(r.Changes), growth*float64(first.RelaySent.Estimate())/float64(first.Changes))
	}
}
