package isthmus_test

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/coredns/coredns/plugin"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/plugin/isthmus"
	"github.com/isthmus-dns/isthmus/test/lib/simfleet"
)

var fleets = flag.Uint64("fleets", 24, "how many seeds TestLostClustersLeaveTheAnswers runs")

// rareSeeds have situations that the first seeds lack.
var rareSeeds = []uint64{
	31, 50, 80, // a lost cluster refuses: with only UDP, after it has dropped, and behind a NetworkPolicy
	49, 187, 436, // a tenant lists an address: during a restart, of a host name, and in a long first round
	52, 245, // the first priority lacks its virtual IP
	106, 822, 847, // the uplink fails: after a single writer has moved, and under order: latency
	113, 804, // refusals follow stopped Pods, or outlast the watcher
	473, 520, 601, // the uplink fails for longer than a failover delay
	209, // both watchers restart after the clients have left a primary that has only UDP
}

func TestLostClustersLeaveTheAnswers(t *testing.T) {
	const stanza = "isthmus global {\n watcher 192.0.2.99\n insecure\n clusterset test\n mcs clusterset.local\n}"
	seeds := slices.Clone(rareSeeds)
	for seed := range *fleets {
		seeds = append(seeds, seed)
	}
	slices.Sort(seeds)
	if testing.Short() {
		seeds = []uint64{2, 7} // small fleets: one with a restart, and one with health checks
	}

	for _, seed := range slices.Compact(seeds) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				simfleet.Check(t, seed, func(from *replica.Subscriber, random func() uint64) plugin.Handler {
					handler, _ := isthmus.Serve(t, from, stanza, random)
					return handler
				})
			})
		})
	}
}
