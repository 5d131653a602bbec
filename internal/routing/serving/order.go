package serving

import (
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// leg is a group of backends among which the routing policy chooses: a destination of a rule, the clusters of a connection, or its
// local fallback. With weight 0, it gets traffic only if no other leg has a backend of the same rank.
type leg struct {
	exports    *Exports
	weight     uint32
	first, end int // in Ranking.Backends
	// isRemoteShare reports that DNS has already given the local cluster its part, and that the leg has all others.
	isRemoteShare bool
}

// withRank appends the indexes of a leg's backends that have a rank.
func (r *Ranking) withRank(pool []int, l leg, rank Rank) []int {
	for i := l.first; i < l.end; i++ {
		if r.Backends[i].Rank() == rank {
			pool = append(pool, i)
		}
	}
	return pool
}

// divide gives the traffic that enters the tunnel to the backends of the best rank. These are the first that InOrder yields.
func (r *Ranking) divide(share float64) {
	var buffer [8]int
	for rank := range RankNever {
		var total float64
		found := false
		for _, l := range r.legs {
			if len(r.withRank(buffer[:0], l, rank)) > 0 {
				total += float64(l.weight)
				found = true
			}
		}
		if !found {
			continue
		}
		for _, l := range r.legs {
			pool := r.withRank(buffer[:0], l, rank)
			switch {
			case len(pool) == 0:
			case total == 0: // the first standby takes over
				r.divideLeg(l, pool, share)
				return
			default:
				r.divideLeg(l, pool, share*float64(l.weight)/total)
			}
		}
		return
	}
}

func (r *Ranking) divideLeg(l leg, pool []int, share float64) {
	if len(pool) == 1 || share == 0 {
		r.Backends[pool[0]].Share = share
		return
	}
	plan := r.planOf(l, pool)
	for _, i := range pool {
		r.Backends[i].Share = share * plan.Verdicts[r.Backends[i].Index].Share
	}
}

// planOf applies the routing policy to some backends of a leg, which have the same rank.
func (r *Ranking) planOf(l leg, pool []int) *locality.Plan {
	x, isUsable := l.exports, r.Backends[pool[0]].Rank() == RankUsable
	// A cluster that has lost its endpoints or its gateway stays in the plan: it makes its tier spill, as it does in DNS.
	counts := func(i int) bool {
		b := &r.Backends[i]
		c := &b.Export.Candidate
		isOut := c.Ready == 0 || !c.Reach.OK() || c.IsDown()
		weighsOnTier := isUsable && isOut && b.Obstacle != NoPort && b.Obstacle != Lost
		_, isInPool := slices.BinarySearch(pool, i)
		return isInPool || weighsOnTier
	}
	canReusePlan := isUsable && x.Plan != nil
	for i := l.first; canReusePlan && i < l.end; i++ {
		canReusePlan = counts(i)
	}
	if canReusePlan && l.end-l.first == len(x.All) {
		return x.Plan
	}
	if canReusePlan && l.isRemoteShare {
		if rest := x.remotePlan(); !rest.Empty() {
			return rest
		}
	}

	candidates := make([]locality.Candidate, len(x.All))
	for i := range x.All {
		candidates[i] = locality.Candidate{Cluster: x.All[i].Candidate.Cluster, Drained: true}
	}
	for i := l.first; i < l.end; i++ {
		if b := &r.Backends[i]; counts(i) {
			candidates[b.Index] = b.Export.Candidate
		}
	}
	for _, i := range pool {
		if b := &r.Backends[i]; b.Export.Serving == 0 { // DNS counts such endpoints only while no cluster has better ones
			candidates[b.Index].Ready = b.Ready
		}
	}
	return locality.Decide(x.Viewer, x.Policy, candidates)
}

// remotePlan divides what the plan leaves to remote clusters. The local cluster must be among the exports.
func (x *Exports) remotePlan() *locality.Plan {
	return x.Plan.Without(slices.IndexFunc(x.All, func(e Export) bool { return x.IsLocal(&e) }))
}

// InOrder yields the backends that the tunnel tries for one connection or request: by rank, then by a draw among the rule's
// destinations, and then by a draw among the clusters of each. client decides the last draw if the service has affinity. No backend
// follows one that holds its clients.
func (r *Ranking) InOrder(client netip.Addr) iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		var buffer [8]int
		legs := drawLegs(r.legs)
		for rank := range RankNever {
			for _, l := range legs {
				for pool := r.withRank(buffer[:0], l, rank); len(pool) > 0; {
					n := r.draw(l, pool, client)
					if b := &r.Backends[pool[n]]; !yield(b) || b.Holds {
						return
					}
					pool = slices.Delete(pool, n, n+1)
				}
			}
		}
	}
}

// drawLegs returns the legs in the order to try: drawn by weight, and then the standbys.
func drawLegs(legs []leg) []leg {
	if len(legs) < 2 {
		return legs
	}
	all, total := slices.Clone(legs), int64(0)
	for _, l := range all {
		total += int64(l.weight)
	}
	for first := 0; total > 0; first++ {
		i := first
		for x := rand.Int64N(total); x >= int64(all[i].weight); i++ {
			x -= int64(all[i].weight)
		}
		drawn := all[i]
		copy(all[first+1:], all[first:i])
		all[first] = drawn
		total -= int64(drawn.weight)
	}
	return all
}

// draw returns the position in the pool of the backend to try next.
func (r *Ranking) draw(l leg, pool []int, client netip.Addr) int {
	if len(pool) == 1 {
		return 0
	}
	plan := r.planOf(l, pool)
	picked := plan.Pick(rand.Uint64())
	if plan.Affine() {
		picked = plan.PickFor(locality.ClientHash(client))
	}
	return max(slices.IndexFunc(pool, func(i int) bool { return r.Backends[i].Index == picked }), 0)
}
