package requests

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// tryBackends tries each backend once. mayRecover reports that none has responded, and that one is worth waiting for.
func (x *exchange) tryBackends(ctx context.Context) (_ *attempt, mayRecover bool, _ error) {
	var failure, denial error
	var previous *attempt
	hasResponded := false
	for {
		b := x.choose()
		if !b.found { // a client that any cluster allows should try again
			return nil, mayRecover && !hasResponded, cmp.Or(failure, denial, errNoBackend)
		}
		x.refused = append(x.refused, b.place())
		if denial != nil && !b.Export.Admits(x.client.identity) { // so it does not matter whether that cluster is up
			continue
		}

		a, err := x.tryBackend(ctx, b.Backend, previous)
		previous = a
		if err == nil || errors.Is(err, errRerouted) {
			x.refused = x.refused[:len(x.refused)-1]
		}
		switch {
		case err == nil:
			if b.shiftedFrom != "" {
				x.Tunnel.Results().Depart(b.Target, b.shiftedFrom)
			}
			return a, false, nil
		case errors.Is(err, errRerouted):
		case ctx.Err() != nil:
			return nil, false, err
		case errors.Is(err, proxy.ErrDenied):
			denial = err
			hasResponded = true
		case !errors.Is(err, proxy.ErrUnreachable):
			failure = err
			hasResponded = true
		case b.Export.Admits(x.client.identity):
			failure = err
			mayRecover = mayRecover || !isDown(x, b.place())
		default:
			denial = cmp.Or(denial, proxy.ErrDenied)
		}
	}
}

// tryBackend returns an attempt, which has a connection unless there is an error. previous may be nil.
func (x *exchange) tryBackend(ctx context.Context, b Backend, previous *attempt) (*attempt, error) {
	x.target, x.cluster = b.Target, b.Cluster
	a := &attempt{exchange: x, backend: b, began: time.Now()}
	if previous != nil && previous.backend.place() == b.place() { // it keeps waiting for the same
		a.began = previous.began
	}

	var hasRoom bool
	a.slot, hasRoom = x.capacity.take(&b, x.scope.Client)
	if !hasRoom {
		x.Tunnel.Results().Overflow(b.Target, b.Cluster)
		x.full = cmp.Or(x.full, &a.backend)
		return a, errFull
	}

	a.outlier = x.Tunnel.BeginAttempt(b.Target, b.Cluster, x.scope)
	a.outlier.Path = x.in.URL.Path
	a.demand = demand{Backend: &a.backend, tried: x.tried, ejections: a}
	var err error
	a.upstream, err = x.client.pool.get(ctx, &a.demand, x)
	if err == nil {
		return a, nil
	}

	a.releaseSlot()
	if errors.Is(err, errRerouted) {
		a.outlier.End(outlier.Unknown)
		return a, err
	}
	return a, a.failConnect(ctx, err)
}

// choice is the backend to try next.
type choice struct {
	Backend
	found bool
	// shiftedFrom is the cluster that comes first in the order, if that is another one.
	shiftedFrom string
}

func (x *exchange) choose() choice {
	if len(x.tried) > 0 {
		b, found := x.chooseForRetry()
		return choice{Backend: b, found: found}
	}

	var best choice
	x.remaining(func(b Backend) bool {
		if !best.found {
			best = choice{Backend: b, found: true}
			return b.Splits && b.Rank == serving.RankUsable && x.Tunnel.Results().IsShifting(b.Target, b.Cluster)
		}
		if b.Rank == serving.RankUsable && b.sharesWith(&best.Backend) && x.shifts(&best.Backend, &b) {
			best = choice{Backend: b, found: true, shiftedFrom: best.Cluster}
			return false
		}
		return true
	})
	return best
}

// chooseForRetry prefers a backend that the request has not tried, but only among equals: one failure sends nothing to a cluster
// that an operator has switched off.
func (x *exchange) chooseForRetry() (best Backend, found bool) {
	x.remaining(func(b Backend) bool {
		if found && (b.Rank != best.Rank || b.Standby != best.Standby) {
			return false
		}
		wasTried := slices.ContainsFunc(x.tried, func(u *upstream) bool { return u.group.place == b.place() })
		if !found || !wasTried {
			best, found = b, true
		}
		return wasTried
	})
	return best, found
}

// remaining yields the backends that have not refused the request, and that it may go to, in order.
func (x *exchange) remaining(yield func(Backend) bool) {
	x.Backends(x.client.to, x.rule, x.scope, func(b Backend) bool {
		isRuledOut := slices.Contains(x.refused, b.place()) || x.full != nil && !b.takesOverflowOf(x.full)
		return isRuledOut || yield(b)
	})
}

// sharesWith reports whether two backends may divide the same requests between them.
func (b *Backend) sharesWith(other *Backend) bool {
	return b.Splits && other.Splits && b.Target == other.Target && b.Cluster != other.Cluster
}

// takesOverflowOf reports whether a request may go on from a full backend. It does not wait for a cluster that is unreachable.
func (b *Backend) takesOverflowOf(full *Backend) bool {
	isReachable := b.Rank == serving.RankUsable || b.Rank == serving.RankEjected
	return isReachable && b.sharesWith(full) && !full.Affine
}

// shifts reports whether the request belongs to the share that leaves its first choice for another backend.
func (x *exchange) shifts(from, to *Backend) bool {
	if from.Affine && to.MaxRequests > 0 { // it could neither overflow from there, nor go back
		return false
	}

	q := outlier.Request{Scope: x.scope, Ticket: x.ticket, IsAffine: from.Affine}
	if q.IsAffine {
		const bits = 53 // of a float64
		q.Ticket = float64(locality.ClientHash(x.scope.Client)>>(64-bits)) / (1 << bits)
	}
	return x.Tunnel.Results().Shifts(from.Target, from.Cluster, to.Cluster, q)
}

// hasAlternative implements routing.
func (x *exchange) hasAlternative() bool {
	for b := range x.remaining {
		return !b.Down
	}
	return false
}

// lookUp implements routing.
func (x *exchange) lookUp(at place) (current Backend, found bool) {
	x.Backends(x.client.to, x.rule, x.scope, func(b Backend) bool {
		current, found = b, b.place() == at
		return !found
	})
	return current, found
}
