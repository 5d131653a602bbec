package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

// deployedWatchers is the number that deploy/ installs.
const deployedWatchers = 2

// seeds is the number of watchers that all others join.
const seeds = 3

// startWithin is the time over which watchers come up.
const startWithin = 2 * time.Second

// gatherWithin is how long they may take to find each other: with much loss, some member is always believed dead.
const gatherWithin = 30 * time.Second

// publishGap is the time between two clusters that publish for the first time.
const publishGap = 10 * time.Millisecond

// Clusterset is all clusters and their network.
type Clusterset struct {
	Net      *Network
	Clusters []*Cluster
	Watchers []*Watcher

	rng     *rand.Rand // the load's
	changes float64    // a minute
	join    []string
	relays  []string // the names of the first clusters, if the others are private
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

// newClusterset makes a scenario's clusters. Nothing runs yet.
func newClusterset(sc Scenario) (*Clusterset, error) {
	s := &Clusterset{Net: NewNetwork(sc.Link, sc.Seed), rng: rand.New(rand.NewPCG(sc.Seed, 2)), changes: float64(sc.Load)}
	if sc.Load == 0 {
		s.changes = float64(sc.Clusters*sc.Services) / 100
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	for i := range sc.Relays {
		s.relays = append(s.relays, clusterName(i))
	}
	for i := range min(seeds, cmp.Or(sc.Relays, sc.Clusters)) {
		s.join = append(s.join, address(i, 0))
	}
	for i := range sc.Clusters {
		c, err := newCluster(i, sc.Services, s.rng)
		if err != nil {
			return nil, err
		}
		for k := range sc.watchersPerCluster() {
			w, err := s.newWatcher(c, k)
			if err != nil {
				return nil, err
			}
			c.Watchers = append(c.Watchers, w)
			s.Watchers = append(s.Watchers, w)
		}
		s.Clusters = append(s.Clusters, c)
	}
	return s, nil
}

func (s *Clusterset) isPrivate(c *Cluster) bool { return len(s.relays) > 0 && c.index >= len(s.relays) }

func address(cluster, watcher int) string {
	return fmt.Sprintf("10.%d.%d.%d:7946", cluster>>8, cluster&255, watcher+1)
}

// Start brings all watchers up. Their clusters publish when all are members. So most parts come as messages: to pull
// each of them at each watcher would take longer than all that is measured.
func (s *Clusterset) Start() {
	for _, c := range s.Clusters {
		for _, w := range c.Watchers {
			after := time.Duration(s.rng.Int64N(int64(startWithin)))
			s.wg.Go(func() {
				time.Sleep(after)
				w.publisher.Update(c.whole())
				w.run(s.ctx)
			})
		}
	}
	for begun := time.Now(); !s.Together() && time.Since(begun) < gatherWithin; {
		time.Sleep(time.Second)
	}
	for _, c := range s.Clusters {
		c.Watchers[c.leader].lead(s.ctx, &s.wg)
		time.Sleep(publishGap)
	}
}

// replace kills a cluster's k-th watcher, which does not lead, and starts
// another in its place.
func (s *Clusterset) replace(c *Cluster, k int) error {
	old := c.Watchers[k]
	s.Net.Unplug(old.Port)
	old.stop()
	w, err := s.newWatcher(c, k)
	if err != nil {
		return err
	}
	c.Watchers[k] = w
	s.Watchers[slices.Index(s.Watchers, old)] = w
	w.publisher.Update(c.whole())
	s.wg.Go(func() { w.run(s.ctx) })
	return nil
}

// Stop stops all watchers and waits for them.
func (s *Clusterset) Stop() {
	s.cancel()
	s.wg.Wait()
	// memberlist's Shutdown leaves probes behind; the longest takes eight
	// probe intervals.
	time.Sleep(5 * time.Minute)
}

// Equal reports whether all tables show the same versions of all clusters.
func (s *Clusterset) Equal() bool {
	first := s.Watchers[0].Table.Clusters()
	if len(first) != len(s.Clusters) {
		return false
	}
	for _, w := range s.Watchers[1:] {
		if !sameVersions(first, w.Table.Clusters()) {
			return false
		}
	}
	return true
}

func sameVersions(a, b []discovery.ClusterState) bool {
	return slices.EqualFunc(a, b, func(a, b discovery.ClusterState) bool {
		return a.Cluster.Name == b.Cluster.Name && a.Version == b.Version && a.Services == b.Services
	})
}

// Together reports whether every watcher sees all others in its pool, and is attached to its relays.
func (s *Clusterset) Together() bool {
	return !slices.ContainsFunc(s.Watchers, func(w *Watcher) bool {
		clusters := cmp.Or(len(s.relays), len(s.Clusters))
		if s.isPrivate(w.cluster) {
			clusters = 1
		}
		return len(w.pool.Members()) != clusters*len(s.Clusters[0].Watchers) || len(w.replica.RelayFailures()) > 0
	})
}

// AwaitEqual waits until Equal is true and returns how long that took. It returns false on timeout.
func (s *Clusterset) AwaitEqual(timeout time.Duration) (time.Duration, bool) {
	begun := time.Now()
	for !s.Equal() {
		if time.Since(begun) >= timeout {
			return time.Since(begun), false
		}
		time.Sleep(pollEvery)
	}
	return time.Since(begun), true
}

// Correct is an error when some watcher's table shows a service otherwise than
// its cluster has it.
func (s *Clusterset) Correct() error {
	for _, c := range s.Clusters {
		for i, want := range c.ready {
			ch := &change{key: c.serviceKey(i), cluster: c.Name}
			for _, w := range s.Watchers {
				if got := ch.shown(w.Table); got != want {
					return fmt.Errorf("%s shows %d ready endpoints of %s in %s, want %d", w.Name, got, ch.key, c.Name, want)
				}
			}
		}
	}
	return nil
}
