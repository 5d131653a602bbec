package isthmus_test

import (
	"flag"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/coredns/coredns/plugin"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/plugin/isthmus"
	"github.com/isthmus-dns/isthmus/test/lib/simfleet"
)

var fleets = flag.Uint64("fleets", 24, "how many seeds TestLostClustersLeaveTheAnswers runs")

func TestLostClustersLeaveTheAnswers(t *testing.T) {
	const stanza = "isthmus global {\n watcher 192.0.2.99\n insecure\n clusterset test\n mcs clusterset.local\n}"
	seeds := *fleets
	if testing.Short() {
		seeds = 2
	}

	for seed := range seeds {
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
