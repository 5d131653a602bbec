package monitor

import (
	"maps"
	"sync"
	"time"
)

// A new watcher begins each failover delay again. In a rollout, that would return clients to a dead export that they have left.
// So the watchers of a cluster keep telling each other which exports those are.

const (
	// tellEvery is short, because a rollout stops an old watcher as soon as its replacement is ready.
	tellEvery = gatewayScanInterval / 2
	// rememberFor outlasts the first checks of a new watcher, which may end after all old ones have stopped.
	rememberFor = 5 * time.Minute
)

// leftExports has the IDs of the exports that the clients of other local watchers have left. The zero value is empty.
type leftExports struct {
	mu      sync.Mutex
	heardAt map[uint64]time.Time
}

func (l *leftExports) add(ids []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.heardAt == nil {
		l.heardAt = map[uint64]time.Time{}
	}
	for _, id := range ids {
		l.heardAt[id] = time.Now()
	}
}

func (l *leftExports) has(id uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, isKnown := l.heardAt[id]
	return isKnown
}

func (l *leftExports) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.heardAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > rememberFor })
}

// NoteLeft takes what another local watcher has passed to Replica.TellLeft. Any goroutine may call it.
func (m *Monitor) NoteLeft(exports []uint64) { m.left.add(exports) }

func (m *Monitor) tellSiblings(now time.Time) {
	if now.Sub(m.lastTold) >= tellEvery {
		m.lastTold = now
		m.left.expire(now)
		m.replica.TellLeft(m.holds.left)
	}
}
