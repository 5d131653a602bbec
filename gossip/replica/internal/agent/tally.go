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

// Tally is what a subscriber has refused and pulled since it was made. An agent with several subscribers adds their
// tallies up, because they share CoreDNS's metrics.
type Tally struct {
	Refused map[string]uint64 // heads, messages and records, by reason
	Pulls   map[string]uint64 // by result: applied, failed
	// Heard is the time of the last message from a watcher, or else of the restored snapshot; zero for neither.
	Heard time.Time
}

// tally holds a subscriber's counters, and tracks which announced clusters can be decoded. A watcher of another version
// may use other formats for heads, hashes or signatures.
type tally struct {
	mu       sync.Mutex
	count    Tally            // guarded by mu
	clusters map[string]error // decode errors in this session; "" stands for heads without a cluster; guarded by mu
}

// Tally returns what was counted up to now. It is a copy.
func (s *Subscriber) Tally() Tally {
	t := s.tally
	t.mu.Lock()
	defer t.mu.Unlock()
	return Tally{Refused: maps.Clone(t.count.Refused), Pulls: maps.Clone(t.count.Pulls), Heard: t.count.Heard}
}

func (t *tally) locked(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
}

func (t *tally) countRefusal(err error)   { t.locked(func() { t.count.Refused[store.Reason(err)]++ }) }
func (t *tally) countPull(result string)  { t.locked(func() { t.count.Pulls[result]++ }) }
func (t *tally) setLastSeen(at time.Time) { t.locked(func() { t.count.Heard = at }) }

// resetClusters forgets the clusters of the previous session.
func (t *tally) resetClusters() { t.locked(func() { t.clusters = map[string]error{} }) }

// addCluster records an announced cluster, and keeps any earlier result.
func (t *tally) addCluster(cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.clusters[cluster]; !known {
		t.clusters[cluster] = nil
	}
}

// recordDecodeResult records whether a cluster's last version could be decoded. Refusals by limits or import rules
// count as decoded.
func (t *tally) recordDecodeResult(cluster string, err error) {
	if !errors.Is(err, part.ErrMalformed) && !errors.Is(err, part.ErrRoot) && !errors.Is(err, part.ErrLayout) && !errors.Is(err, trust.ErrBadSignature) {
		err = nil
	}
	t.locked(func() { t.clusters[cluster] = err })
}

// canDecode reports whether a cluster was announced and could be decoded.
func (t *tally) canDecode(cluster string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	err, known := t.clusters[cluster]
	return known && err == nil
}

// decodeError returns an error about a cluster that can't be read, or nil.
func (t *tally) decodeError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for cluster, err := range t.clusters {
		if err != nil {
			return fmt.Errorf("cluster %q: %w", cluster, err)
		}
	}
	return nil
}
