// Post-quantum key exchange would take a tenth of the time.
//
//go:debug tlsmlkem=0
package stress

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	first = flag.Uint64("first", 0, "the first seed")
	seeds = flag.Uint64("seeds", 60, "how many seeds to run")
	logs  = flag.Bool("logs", false, "print the tunnels' log after a failure")
)

// TestSeeds runs each seed in a bubble, which also fails if a goroutine is left.
func TestSeeds(t *testing.T) {
	var files certificates
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) { files = issue(t, dir) })
	for seed := *first; seed < *first+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, files, newSchedule(seed))
				w.run()
				require.Positive(t, w.verified+len(w.violations))
				if len(w.violations) > 0 {
					t.Error(w.report())
				}
			})
		})
	}
}

func (w *world) run() {
	time.Sleep(time.Second) // north attaches
	w.judge.start = time.Now()
	var all sync.WaitGroup
	at := func(t time.Duration, f func()) {
		all.Go(func() {
			time.Sleep(t)
			f()
		})
	}
	for _, e := range w.clients {
		at(e.at, func() { w.misbehave(e) })
	}
	for _, e := range w.faults {
		at(e.at, func() { w.inject(e) })
	}
	// Each well-behaved client is a Pod of its own. Most are in west, and some keep their connection.
	for i := range int((length + settling + 3*time.Second) / time.Second) {
		c := w.newClient(west, services[i%healthyServices])
		if i%8 == 7 {
			c = w.newClient(south, services[i/8%2])
		}
		t := time.Duration(i)*time.Second + time.Duration(w.seed%10)*77*time.Millisecond
		if i%5 == 0 && t < length {
			at(t, c.hold)
		} else {
			at(t, c.request)
		}
		at(t, w.checkBounds)
	}
	at(0, w.newClient(west, services[w.seed%healthyServices]).keepRequesting)
	at(length, w.end)
	all.Wait()
	time.Sleep(settling + time.Minute - 5*time.Second)
	w.checkLeaks()
	w.shutDown()
}

func (w *world) report() string {
	var b strings.Builder
	for _, invariant := range slices.Sorted(maps.Keys(w.violations)) {
		fmt.Fprintf(&b, "\nviolated: %s %s", invariant, w.violations[invariant])
	}
	fmt.Fprintf(&b, "\n%s\nrepeat: go test ./test/long/stress -first %d -seeds 1 -logs", w.schedule, w.seed)
	if *logs {
		fmt.Fprintf(&b, "\nthe log's clock is a second ahead:\n%s", w.logs.String())
	}
	return b.String()
}
