// Package limit bounds the resources that clients can use: concurrent use (Count), event rates (Rate) and open
// connections (Conns). It knows neither protocols nor clusters. Callers set the bounds.
package limit

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Source is where a connection comes from: an IPv4 address, or the /64 that an
// IPv6 host has to itself (RFC 4291 section 2.5.1).
type Source netip.Prefix

// SourceOf returns the source of a TCP address, and the zero Source for any
// other address.
func SourceOf(a net.Addr) Source { return prefixOf(a, 32, 64) }

// NodeOf returns the usual Pod CIDR of a Kubernetes node: a /24, or a /80 for IPv6, as on EKS, where a /64 is a whole
// subnet. An attacker who controls a node can use all of it.
func NodeOf(a net.Addr) Source { return prefixOf(a, 24, 80) }

func prefixOf(a net.Addr, bits, bits6 int) Source {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return Source{}
	}
	ip := tcp.AddrPort().Addr().Unmap().WithZone("")
	if ip.Is6() {
		bits = bits6
	}
	p, _ := ip.Prefix(bits) // the length fits the family
	return Source(p)
}

func (s Source) String() string { return netip.Prefix(s).String() }

// Count counts what is in use, in all and by key. The zero value is empty. It
// remembers only keys that have something in use.
type Count[K comparable] struct {
	mu    sync.Mutex
	sum   int
	byKey map[K]int
}

// Enter counts one more for a key and returns true, unless the key has `each`
// already or all keys together have `all`.
func (c *Count[K]) Enter(k K, each, all int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byKey[k] >= each || c.sum >= all {
		return false
	}
	if c.byKey == nil {
		c.byKey = map[K]int{}
	}
	c.byKey[k]++
	c.sum++
	return true
}

// Leave releases one successful Enter.
func (c *Count[K]) Leave(k K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sum--
	if c.byKey[k]--; c.byKey[k] == 0 {
		delete(c.byKey, k)
	}
}

// Sum is how much is in use in all.
func (c *Count[K]) Sum() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sum
}

// maxKeys bounds the keys of a Rate, because clients choose them.
const maxKeys = 4096

// Rate limits how often something happens, for each key by itself.
type Rate[K comparable] struct {
	perSecond rate.Limit
	burst     int

	mu    sync.Mutex
	byKey map[K]*rate.Limiter
}

// NewRate allows perSecond events for each key, in bursts of up to burst.
func NewRate[K comparable](perSecond, burst int) *Rate[K] {
	return &Rate[K]{perSecond: rate.Limit(perSecond), burst: burst, byKey: map[K]*rate.Limiter{}}
}

// Allow counts an event and returns true, or false if there were too many.
func (r *Rate[K]) Allow(k K) bool { return r.limiterFor(k).Allow() }

// Wait counts n events, at most burst, and waits until they are allowed or ctx
// ends. It returns how long that took, 0 if they were allowed at once.
func (r *Rate[K]) Wait(ctx context.Context, k K, n int) (waited time.Duration, err error) {
	l, began := r.limiterFor(k), time.Now()
	if l.AllowN(began, n) {
		return 0, nil
	}
	err = l.WaitN(ctx, n)
	return time.Since(began), err
}

func (r *Rate[K]) limiterFor(k K) *rate.Limiter {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.byKey[k]
	if l == nil {
		if len(r.byKey) >= maxKeys {
			r.evictLocked()
		}
		l = rate.NewLimiter(r.perSecond, r.burst)
		r.byKey[k] = l
	}
	return l
}

// evictLocked forgets keys that would begin with a full burst anyway. If all are
// busy, it forgets half of them, so that this does not happen for each new key.
func (r *Rate[K]) evictLocked() {
	now := time.Now()
	maps.DeleteFunc(r.byKey, func(_ K, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(r.burst) })
	for k := range r.byKey {
		if len(r.byKey) <= maxKeys/2 {
			return
		}
		delete(r.byKey, k)
	}
}
