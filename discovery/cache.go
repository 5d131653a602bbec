package discovery

import "sync"

// cache bounds the memory of unpacked entries. A row that was looked up keeps its Entry, and with it what readers have
// cached there, such as routing decisions, so that the next lookup costs nothing. The cache tracks those rows, and
// evicts entries beyond its limit.
type cache struct {
	mu    sync.Mutex
	rows  map[*row]struct{}
	size  int // the number of records in these rows
	limit int // of size
}

// LimitEntries limits the cache of Lookup to a total number of candidates, which are the records in its entries.
// An evicted entry is built again on demand.
func (t *Table) LimitEntries(candidates int) {
	t.cache.mu.Lock()
	defer t.cache.mu.Unlock()
	t.cache.limit = candidates
}

// entry builds and caches a row's Entry, evicting random others beyond the limit.
func (c *cache) entry(r *row) *Entry {
	e := new(entryBuffer).unpack(r)

	c.mu.Lock()
	defer c.mu.Unlock()
	if first := r.entry.Load(); first != nil {
		return first // a concurrent lookup was faster
	}

	c.size += len(r.records)
	for other := range c.rows {
		if c.size <= c.limit {
			break
		}
		c.dropLocked(other)
	}

	c.rows[r] = struct{}{}
	r.entry.Store(e)
	return e
}

// drop forgets a row that has left the table.
func (c *cache) drop(r *row) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked(r)
}

func (c *cache) dropLocked(r *row) {
	if r.entry.Swap(nil) != nil {
		c.size -= len(r.records)
		delete(c.rows, r)
	}
}
