package discovery

import (
	"slices"
	"sync"
)

// journal remembers the names that changed most recently, so that a reader can catch up without scanning the table.
type journal struct {
	mu      sync.Mutex
	written uint64    // how many names were ever added
	ring    [1024]Key // 500 clusters fill it in ten seconds
}

// allKeys is the journal entry for a change of a cluster record.
const allKeys Key = ""

func (j *journal) add(names ...Key) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, name := range names {
		j.ring[j.written%uint64(len(j.ring))] = name
		j.written++
	}
}

// ChangedSince returns the names that were added, changed or removed since a mark, and the mark for the next call.
// The first mark is 0. If there are too many names, or a cluster's own record has changed, ok is false, and the caller
// must scan the table.
func (t *Table) ChangedSince(mark uint64) (names []Key, next uint64, ok bool) {
	j := &t.journal
	j.mu.Lock()
	defer j.mu.Unlock()

	size := uint64(len(j.ring))
	if j.written-mark > size {
		return nil, j.written, false
	}

	for ; mark < j.written; mark++ {
		names = append(names, j.ring[mark%size])
	}
	if slices.Contains(names, allKeys) {
		return nil, j.written, false
	}

	slices.Sort(names)
	return slices.Compact(names), j.written, true
}
