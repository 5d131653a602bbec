package account

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

// evictShare is the part of the memory that is freed at once, so that the buffers need not be sorted for each frame.
const evictShare = 16

// Buffer counts the bytes that one connection or link holds.
type Buffer struct {
	Owner
	account *Account
	evict   func()

	mu     sync.Mutex
	bytes  int
	closed bool
}

// Buffer returns an empty Buffer. evict must free its bytes. It is called at most once, in a goroutine of its own.
func (a *Account) Buffer(o Owner, evict func()) *Buffer {
	b := &Buffer{Owner: o, account: a, evict: evict}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.buffers[b] = struct{}{}
	return b
}

// Add adds bytes, or removes them if n is negative. Beyond the limit, the owners with the most lose their largest buffers.
func (b *Buffer) Add(n int) {
	b.mu.Lock()
	if b.closed {
		n = 0
	}
	b.bytes += n
	total := b.account.buffered.Add(int64(n))
	b.mu.Unlock()
	if n > 0 && total > int64(b.account.cfg.Memory) {
		b.account.reclaim()
	}
}

// Close removes all its bytes, and ignores later ones.
func (b *Buffer) Close() {
	b.account.mu.Lock()
	defer b.account.mu.Unlock()
	b.close()
}

func (b *Buffer) close() {
	delete(b.account.buffers, b)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.account.buffered.Add(int64(-b.bytes))
	b.bytes, b.closed = 0, true
}

func (b *Buffer) size() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.bytes
}

// Buffered returns the bytes of all Buffers.
func (a *Account) Buffered() int { return int(a.buffered.Load()) }

func (a *Account) reclaim() {
	var victims []*Buffer
	a.mu.Lock()
	if a.Buffered() > a.cfg.Memory {
		sizes := map[*Buffer]int{}
		for b := range a.buffers {
			if size := b.size(); size > 0 {
				sizes[b] = size
			}
		}
		ranked := slices.Collect(maps.Keys(sizes))
		byOwner := Ranking(ranked, func(b *Buffer) (Owner, int) { return b.Owner, sizes[b] })
		slices.SortFunc(ranked, func(x, y *Buffer) int { return cmp.Or(byOwner(x.Owner, y.Owner), cmp.Compare(sizes[y], sizes[x])) })
		for _, b := range ranked {
			if a.Buffered() <= a.cfg.Memory-a.cfg.Memory/evictShare {
				break
			}
			b.close()
			victims = append(victims, b)
		}
	}
	a.mu.Unlock()
	for _, b := range victims {
		go b.evict()
	}
	if len(victims) > 0 {
		a.cfg.OnEvict(victims[0].Owner, len(victims))
	}
}

// Ranking returns a comparison that puts those owners first who are most to blame for a shortage: the cluster that holds most, in it
// the client or the service, and then that client's use of that service.
func Ranking[T any](all []T, weigh func(T) (Owner, int)) func(a, b Owner) int {
	type sums struct{ clusters, clients, services, pairs map[Owner]int }
	s := sums{map[Owner]int{}, map[Owner]int{}, map[Owner]int{}, map[Owner]int{}}
	for _, one := range all {
		o, n := weigh(one)
		s.clusters[Owner{Cluster: o.Cluster}] += n
		s.clients[Owner{Cluster: o.Cluster, Client: o.Client}] += n
		s.services[Owner{Cluster: o.Cluster, Service: o.Service}] += n
		s.pairs[o] += n
	}
	blame := map[Owner][3]int{}
	for o, n := range s.pairs {
		group := max(s.clients[Owner{Cluster: o.Cluster, Client: o.Client}], s.services[Owner{Cluster: o.Cluster, Service: o.Service}])
		blame[o] = [3]int{s.clusters[Owner{Cluster: o.Cluster}], group, n}
	}
	return func(a, b Owner) int {
		x, y := blame[a], blame[b]
		return slices.Compare(y[:], x[:])
	}
}
