package requests

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

const (
	// claimLasts is how long slots are kept free for a client that has found none.
	claimLasts = 10 * time.Second
	// maxClaims bounds the work for each request. Further clients compete for the slots that are not kept free.
	maxClaims = 32
)

// capacity enforces isthmus.dev/max-requests. The zero value is ready for use, and exports without a limit never touch it.
type capacity struct {
	mu      sync.Mutex
	exports map[exportKey]*slots // while they have requests
}

// exportKey identifies some Pods. All their ports share the limit.
type exportKey struct{ service, subset, cluster string }

// slots counts the requests that wait for a response from an export.
type slots struct {
	total    int
	byClient map[netip.Addr]int
	// claims has when clients have last found no slot.
	claims map[netip.Addr]time.Time
}

// slot is that of one request. The zero value is for an export without a limit.
type slot struct {
	export exportKey
	client netip.Addr
}

// take reports whether a backend has room for a client's request. Release the slot when the response begins.
func (c *capacity) take(b *Backend, client netip.Addr) (slot, bool) {
	limit := b.MaxRequests * b.Ready
	if limit == 0 {
		return slot{}, true
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	key := exportKey{b.Target.Service, b.Target.Subset, b.Cluster}
	s := c.slotsOf(key)
	if s.total+s.keptFrom(client, limit) >= limit {
		s.claim(client)
		return slot{}, false
	}
	s.total++
	s.byClient[client]++
	return slot{key, client}, true
}

func (c *capacity) release(taken slot) {
	if taken == (slot{}) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.exports[taken.export]
	s.total--
	s.byClient[taken.client]--
	if s.byClient[taken.client] == 0 {
		delete(s.byClient, taken.client)
	}
	if s.total == 0 {
		delete(c.exports, taken.export)
	}
}

func (c *capacity) slotsOf(key exportKey) *slots {
	if c.exports == nil {
		c.exports = map[exportKey]*slots{}
	}
	if c.exports[key] == nil {
		c.exports[key] = &slots{byClient: map[netip.Addr]int{}, claims: map[netip.Addr]time.Time{}}
	}
	return c.exports[key]
}

// keptFrom returns how many slots a client must leave: one for each that was refused although it has fewer. So all busy clients get
// equal shares, and one that is alone gets everything. Clients that do not come back waste at most a quarter.
func (s *slots) keptFrom(client netip.Addr, limit int) (kept int) {
	for other, at := range s.claims {
		if s.byClient[other] < s.byClient[client] && time.Since(at) < claimLasts {
			kept++
		}
	}
	return min(kept, max(limit/4, 1))
}

func (s *slots) claim(client netip.Addr) {
	maps.DeleteFunc(s.claims, func(_ netip.Addr, at time.Time) bool { return time.Since(at) >= claimLasts })
	_, isKnown := s.claims[client]
	if isKnown || len(s.claims) < maxClaims {
		s.claims[client] = time.Now()
	}
}
