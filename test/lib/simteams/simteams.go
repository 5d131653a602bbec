// Package simteams does what teams do to their Services on ordinary days, and judges each global name beside the ordinary one.
//
// A seed generates three clusters and a sequence of rollouts, edits and re-creations (changes.go), while nodes come and go (nodes.go).
// Kubernetes is a model (cluster.go, objects.go). The watchers' sources, replication, health checks, the planner of virtual IPs and the
// plugin are real (watchers.go, proxy.go). promises.go says what clients in the first cluster may expect. Run it in a bubble of
// testing/synctest.
package simteams

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coredns/coredns/plugin"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
)

// Serve starts the plugin with the zone global.
type Serve func(from *replica.Subscriber, random func() uint64) plugin.Handler

const (
	// changesPerSeed is enough for most changes to meet the remains of an earlier one, such as a held address.
	changesPerSeed = 14
	// tick is how often clients resolve the names. Kubernetes changes only between two ticks.
	tick = 250 * time.Millisecond
	// startupTime is how long the watchers get to find each other.
	startupTime = 20 * time.Second
)

// serviceNames compete for the addresses and node ports of each cluster.
var serviceNames = []string{"web", "pay"}

// simulation is a running clusterset.
type simulation struct {
	t      *testing.T
	random *rand.Rand

	mu       sync.Mutex // guards the clusters' Services and nodes, which health checks read
	clusters []*cluster // the clients are in the first
	proxy    proxy
	table    *discovery.Table // of the clients' watcher
	agent    plugin.Handler
	draw     uint64 // the agent's random number

	began   time.Time
	story   []string            // what has happened, for the message of a failure
	history map[instance][]fact // one for each tick
	regions map[*cluster]string // as the clients' watcher last had them
}

// Check runs one seed, and fails the test if a promise is broken.
func Check(t *testing.T, seed uint64, serve Serve) {
	s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 0)), began: time.Now(), history: map[instance][]fact{}}
	s.regions = map[*cluster]string{}
	for number, name := range []string{"west", "east", "north"} {
		s.clusters = append(s.clusters, newCluster(name, number, s.random))
	}
	s.startWatchers(serve)
	time.Sleep(startupTime)

	for _, name := range serviceNames {
		first := s.random.IntN(len(s.clusters))
		for i, c := range s.clusters {
			if i == first || s.random.IntN(3) == 0 {
				s.create(c, name)
			}
		}
	}
	for range changesPerSeed {
		s.applyRandomChange()
		s.pause()
	}
}

// edit changes a cluster, and hands its objects to its watcher.
func (s *simulation) edit(c *cluster, change func()) {
	s.mu.Lock()
	change()
	s.mu.Unlock()
	c.feedObjects(s.t)
}

// wait lets time pass, and checks the promises at each tick.
func (s *simulation) wait(d time.Duration) {
	for range d / tick {
		s.recordFacts()
		time.Sleep(tick)
		synctest.Wait()
		for _, name := range serviceNames {
			s.checkPromises(name)
		}
		s.checkRegions()
	}
}

// pause usually waits for a moment, and sometimes until held addresses and failover delays have ended.
func (s *simulation) pause() {
	s.wait(oneOf(s.random, 0, time.Second, 3*time.Second, 8*time.Second, 8*time.Second, 20*time.Second, 70*time.Second))
}

func (s *simulation) tell(format string, args ...any) {
	s.story = append(s.story, fmt.Sprintf("%8s  ", time.Since(s.began))+fmt.Sprintf(format, args...))
}

func (s *simulation) fail(format string, args ...any) {
	s.tell(format, args...)
	s.t.Fatal("\n" + strings.Join(s.story, "\n"))
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
