package agent

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// This file records the outcome of what a subscriber receives: a tally for the metrics, and which clusters' data this release
// cannot decode.

// Tally counts what a subscriber has refused and pulled since it was created. An agent with several subscribers adds
// their tallies up, because they share CoreDNS's metrics.
type Tally struct {
	Refused map[string]uint64 // heads, messages and records, by reason
	Pulls   map[string]uint64 // by result: applied, failed
	// Heard is the time of the last message from a watcher, or else of the restored snapshot; zero for neither.
	Heard time.Time
}

// tally holds a subscriber's counters.
type tally struct {
	mu     sync.Mutex
	counts Tally // guarded by mu
}

func newTally() *tally {
	return &tally{counts: Tally{Refused: map[string]uint64{}, Pulls: map[string]uint64{}}}
}

// Tally returns a copy of the counters.
func (s *Subscriber) Tally() Tally {
	t := s.tally
	t.mu.Lock()
	defer t.mu.Unlock()
	return Tally{Refused: maps.Clone(t.counts.Refused), Pulls: maps.Clone(t.counts.Pulls), Heard: t.counts.Heard}
}

func (t *tally) withLock(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
}

func (t *tally) countRefusal(err error)   { t.withLock(func() { t.counts.Refused[store.Reason(err)]++ }) }
func (t *tally) countPull(result string)  { t.withLock(func() { t.counts.Pulls[result]++ }) }
func (t *tally) setLastSeen(at time.Time) { t.withLock(func() { t.counts.Heard = at }) }

// decodeResults tracks which clusters' data can be decoded, because a watcher of a later release may use other formats for
// versions, hashes or signatures. finishSync reads it to decide whether the table is complete.
type decodeResults struct {
	mu sync.Mutex
	// byCluster has an entry for each cluster that was announced in this session: nil, or why it cannot be decoded.
	// The key is "" if not even the cluster's name could be read. It is guarded by mu.
	byCluster map[string]error
}

// reset forgets the clusters of the previous session.
func (d *decodeResults) reset() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.byCluster = map[string]error{}
}

// addAnnounced adds an entry for a cluster, and keeps any earlier result.
func (d *decodeResults) addAnnounced(cluster string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, isKnown := d.byCluster[cluster]; !isKnown {
		d.byCluster[cluster] = nil
	}
}

// recordError notes why a cluster's last version was not applied. Only errors of the format count. A version that is refused for
// other reasons, such as limits or import rules, was decoded.
func (d *decodeResults) recordError(cluster string, err error) {
	isFormatError := errors.Is(err, part.ErrMalformed) || errors.Is(err, part.ErrRoot) ||
		errors.Is(err, part.ErrLayout) || errors.Is(err, trust.ErrBadSignature)
	if !isFormatError {
		err = nil
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.byCluster[cluster] = err
}

// clearError makes a cluster count as decoded.
func (d *decodeResults) clearError(cluster string) { d.recordError(cluster, nil) }

// isDecoded reports whether a cluster was announced and could be decoded.
func (d *decodeResults) isDecoded(cluster string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	err, isKnown := d.byCluster[cluster]
	return isKnown && err == nil
}

// anyError returns the error of any cluster that cannot be decoded, or nil.
func (d *decodeResults) anyError() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for cluster, err := range d.byCluster {
		if err != nil {
			return fmt.Errorf("cluster %q: %w", cluster, err)
		}
	}
	return nil
}
