package isthmus_test

import (
	"flag"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/coredns/coredns/plugin"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/plugin/isthmus"
	"github.com/isthmus-dns/isthmus/test/lib/simteams"
)

var days = flag.Uint64("days", 40, "how many seeds TestGlobalNamesOnOrdinaryDays runs")

func TestGlobalNamesOnOrdinaryDays(t *testing.T) {
	const stanza = "isthmus global {\n watcher 192.0.2.99\n insecure\n clusterset test\n}"
	seeds := *days
	if testing.Short() {
		seeds = 3
	}

	var all []uint64
	for seed := range seeds {
		all = append(all, seed)
	}
	const addressMovesDuringSwitch = 415 // in one cluster, while another moves to the tunnel
	if seeds <= addressMovesDuringSwitch {
		all = append(all, addressMovesDuringSwitch)
	}

	for _, seed := range all {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				simteams.Check(t, seed, func(from *replica.Subscriber, random func() uint64) plugin.Handler {
					handler, _ := isthmus.Serve(t, from, stanza, random)
					return handler
				})
			})
		})
	}
}
