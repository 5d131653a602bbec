package answer

import (
	"context"
	"reflect"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Each cluster sends heartbeats through gossip. It is fresh while they arrive, and silent when they stop. If most
// clusters fall silent together, the local cluster is probably the one that is cut off. The others are then frozen
// instead, and keep their traffic. Package locality and heartbeats.go act on these states.

// liveness records which remote clusters have stopped sending heartbeats. It is immutable.
type liveness struct {
	freshness   map[string]locality.Freshness // of clusters that are not fresh
	cutOff      bool                          // most remote clusters fell silent together
	reconnected time.Time                     // when cutOff ended
	// firstSeen is when a cluster that has never sent a heartbeat appeared in the table.
	firstSeen map[string]time.Time
}

// Run checks for missing heartbeats once a second until ctx ends.
func (t *tracker) Run(ctx context.Context) error {
	ticker := time.Tick(time.Second)
	for {
		if viewer := t.source.Viewer(); viewer != nil {
			t.updateLiveness(viewer)
		}
		if !wake.Wait(ctx, ticker) {
			return nil
		}
	}
}

// updateLiveness reclassifies all remote clusters. It takes no lock: the next query picks up the change.
func (t *tracker) updateLiveness(viewer *discovery.Viewer) {
	old := t.liveness.Load()
	next := old.next(&t.source, viewer.Cluster, time.Now())
	if reflect.DeepEqual(next, old) {
		return
	}
	t.liveness.Store(next)

	switch {
	case next.cutOff && !old.cutOff:
		t.logger.Warn("no heartbeat from most remote clusters: assuming that the local cluster is cut off, serving last known records")
	case old.cutOff && !next.cutOff:
		t.logger.Info("heartbeats from most remote clusters resumed")
	}
}

// next returns the liveness that follows s. It skips the local cluster, whose watchers deliver all heartbeats.
func (s *liveness) next(source *Source, local string, now time.Time) *liveness {
	next := &liveness{
		freshness:   map[string]locality.Freshness{},
		reconnected: s.reconnected,
		firstSeen:   map[string]time.Time{},
	}

	var names []string
	var ages []time.Duration
	for _, c := range *source.Table.Records() {
		if c.Name == local {
			continue
		}

		since, heard := source.Heard(c.Name)
		if !heard {
			since = now
			if firstSeen, ok := s.firstSeen[c.Name]; ok {
				since = firstSeen
			}
			next.firstSeen[c.Name] = since
		}
		names = append(names, c.Name)
		ages = append(ages, now.Sub(since))
	}

	states, cutOff := locality.Judge(ages)
	next.cutOff = cutOff
	if s.cutOff && !cutOff {
		next.reconnected = now
	}

	soon := judgeAhead(ages)
	for i, state := range states {
		// A partition ends the heartbeats of some clusters earlier than others', and a reconnection brings some back
		// later. Neither makes those clusters silent.
		previous := s.freshness[names[i]]
		mayBeFirstLost := previous != locality.Silent && soon[i] == locality.Frozen
		mayBeLastBack := previous == locality.Frozen && now.Sub(next.reconnected) < locality.SilentAfter
		if state == locality.Silent && (mayBeFirstLost || mayBeLastBack) {
			state = locality.Frozen
		}

		if state != locality.Fresh {
			next.freshness[names[i]] = state
		}
	}
	return next
}

// heartbeatSpread is how much the last heartbeats before a partition can differ in age: clusters send them every 10 s, and a
// watcher reports them to its agents every 5 s.
const heartbeatSpread = 15 * time.Second

// judgeAhead returns the freshness that clusters will have after heartbeatSpread, unless a heartbeat arrives.
func judgeAhead(ages []time.Duration) []locality.Freshness {
	later := make([]time.Duration, len(ages))
	for i, age := range ages {
		later[i] = age + heartbeatSpread
	}
	states, _ := locality.Judge(later)
	return states
}

// Silent returns the time since a cluster's last heartbeat or, if it never sent one, since it appeared in the table.
func (t *tracker) Silent(cluster string) time.Duration {
	if at, heard := t.source.Heard(cluster); heard {
		return time.Since(at)
	}
	if at, seen := t.liveness.Load().firstSeen[cluster]; seen {
		return time.Since(at)
	}
	return 0
}

// Age returns the time since a cluster's last heartbeat, in whole seconds.
func (t *tracker) Age(cluster string) string {
	at, ok := t.source.Heard(cluster)
	if !ok {
		return "unknown"
	}
	return time.Since(at).Truncate(time.Second).String()
}

// Freshness classifies a cluster by the age of its last heartbeat.
func (t *tracker) Freshness(cluster string) locality.Freshness {
	if s := t.current(); s != nil {
		return s.liveness.freshness[cluster]
	}
	return locality.Fresh
}
