package pods

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/access"
)

// The API server learns late that a Pod has got or lost an address, so a new Pod may connect from an address that the Index still
// gives to its predecessor. But the API server has bound that Pod to its node before. So an address is in doubt while its Pod
// may end and a Pod with another identity is starting on the same node.

const (
	// statusLag is how long a kubelet may take to report that a Pod has ended. A Pod that is still listed that long after a
	// connection arrived has opened it.
	statusLag = 5 * time.Second
	// vanishedFor is how long a Pod that has vanished without an address still counts as starting.
	vanishedFor = 2 * statusLag
	// FreshFor is how long after its confirmation the list counts as current.
	FreshFor = 5 * time.Second
	// KeepFor is how long an outdated list still identifies the Pods that are not expected to end.
	KeepFor = 5 * time.Minute

	pollInterval = 20 * time.Millisecond
)

// Query is a connection whose client is wanted.
type Query struct {
	Addr netip.Addr
	Wait time.Duration // how long the address may stay unknown or in doubt
	// IsAlive reports whether the address's current owner still has the connection. It may block, and is nil for UDP.
	IsAlive func() bool
}

// Identify returns the client of a connection that has just arrived, without its cluster.
func (x *Index) Identify(ctx context.Context, q Query) access.Client {
	arrived := time.Now()
	first := x.lookup(q.Addr, arrived, false)
	r, shared := first, false
	for !r.final && time.Since(arrived) < q.Wait {
		select {
		case <-ctx.Done():
			return access.Client{Unidentified: r.doubt}
		case <-time.After(pollInterval):
		}
		shared = shared || r.owners > 1
		r = x.lookup(q.Addr, arrived, shared)
	}
	if r.doubt == "" && (first.pod == nil || first.pod.Key != r.pod.Key) {
		// A Pod could send a request and exit, so that its successor's identity is used for it. A datagram is only safe if no
		// other Pod can have sent it.
		if q.IsAlive != nil && !q.IsAlive() || q.IsAlive == nil && (first.owners > 0 || r.contested) {
			r.doubt = access.Ambiguous
		}
	}
	if r.doubt != "" {
		return access.Client{Unidentified: r.doubt}
	}
	return access.Client{Namespace: r.pod.Namespace, ServiceAccount: r.pod.ServiceAccount, Pod: r.pod.Name}
}

type lookupResult struct {
	owners    int    // Pods that have the address
	pod       *Pod   // the only one
	contested bool   // another Pod may have had the address, or may have it now
	doubt     string // why pod is not known to be the client
	final     bool   // waiting will not help
}

// lookup looks once. shared says that the address has had two owners since the connection arrived.
func (x *Index) lookup(addr netip.Addr, arrived time.Time, shared bool) lookupResult {
	x.mu.RLock()
	defer x.mu.RUnlock()
	owners, age := x.byAddr[addr], time.Since(x.confirmed)
	r := lookupResult{owners: len(owners)}
	if len(owners) == 1 {
		r.pod, r.contested = owners[0], shared || x.mayHaveSuccessor(owners[0])
	}
	switch {
	case x.disabled:
		r.doubt, r.final = access.Disabled, true
	case age > KeepFor:
		r.doubt, r.final = access.Stale, !x.confirmed.IsZero()
	case slices.ContainsFunc(owners, func(p *Pod) bool { return p.HostNetwork }):
		r.doubt, r.final = access.Node, true
	case age > FreshFor && (r.pod == nil || r.pod.MayEnd):
		r.doubt = access.Stale
	case len(owners) == 0:
		r.doubt = access.Unknown
	case len(owners) > 1, r.pod.MayEnd && r.contested && x.confirmed.Sub(arrived) < statusLag:
		r.doubt = access.Ambiguous
	default:
		r.final = true
	}
	return r
}

func (x *Index) mayHaveSuccessor(p *Pod) bool {
	return slices.ContainsFunc(x.starting[p.Node], func(o *Pod) bool { return o.Namespace != p.Namespace || o.ServiceAccount != p.ServiceAccount })
}

// Owns reports whether a client that was identified still has its address.
func (x *Index) Owns(c access.Client, addr netip.Addr) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	owners := x.byAddr[addr]
	return len(owners) == 1 && owners[0].Key == Key{c.Namespace, c.Pod} && time.Since(x.confirmed) <= KeepFor
}

// Has reports whether a Pod has an address. Those on the host network have their node's.
func (x *Index) Has(addr netip.Addr) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return len(x.byAddr[addr]) > 0
}

// SameAccount reports whether two addresses each belong to one Pod, and these have the same service account.
func (x *Index) SameAccount(a, b netip.Addr) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	p, q := x.byAddr[a], x.byAddr[b]
	return len(p) == 1 && len(q) == 1 && p[0].Namespace == q[0].Namespace && p[0].ServiceAccount == q[0].ServiceAccount
}
