package locality

import (
	"math/bits"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Tier is the kind of a tier: what its candidates have in common with the viewer. Metrics
// have it as a label. Several tiers can be of one kind. Verdict.Priority is their order.
type Tier int8

// The kinds of tiers.
const (
	TierOut        Tier = iota - 1 // in no tier: the candidate is out
	TierOwn                        // the viewer's cluster
	TierSubzone                    // its subzone
	TierZone                       // its zone
	TierRegion                     // its region
	TierLatency                    // a band of round-trip times
	TierFailover                   // a region that the policy fails over to
	TierOther                      // the rest
	TierDistribute                 // a locality of a distribute rule
	// Tiers is the number of kinds that a candidate can be in.
	Tiers = iota - 1
)

// MaxPriorities is greater than all priorities. The longest ladder has a distribute rule,
// latency bands and a full failover list.
const MaxPriorities = 2 + 1 + Bands + MaxFailover + 2

// tierOrder is the order of tiers for one viewer and policy. A tier's priority is its index. The order does not depend
// on the candidates, so it is stable when they change. The default is:
//
//	0 own, 1 zone, 2 region, 3 other
//
// Silent candidates go one tier lower, so the last tier and the distribute rule have a second
// tier for them.
type tierOrder struct {
	viewer   discovery.Viewer
	latency  bool
	failover []string // regions
	kinds    [MaxPriorities]Tier
	n        int // the number of kinds in use
}

func newTierOrder(v discovery.Viewer, p *Policy, distributed bool) tierOrder {
	l := tierOrder{viewer: v, latency: p.rules.Order == OrderLatency, failover: p.failoverFrom(v.Locality.Region)}
	if distributed {
		l.add(TierDistribute, 2)
	}
	l.add(TierOwn, 1)
	if l.latency {
		l.add(TierLatency, Bands)
	} else {
		if v.Locality.Subzone != "" { // as in Istio
			l.add(TierSubzone, 1)
		}
		l.add(TierZone, 1)
		l.add(TierRegion, 1)
	}
	l.add(TierFailover, len(l.failover))
	l.add(TierOther, 2)
	return l
}

// add adds tiers of one kind at the end.
func (l *tierOrder) add(kind Tier, tiers int) {
	for range tiers {
		l.kinds[l.n] = kind
		l.n++
	}
}

// tiers returns the kinds of all tiers, by priority.
func (l *tierOrder) tiers() []Tier { return l.kinds[:l.n] }

// first returns the priority of the first tier of a kind.
func (l *tierOrder) first(kind Tier) int { return slices.Index(l.tiers(), kind) }

// priority returns the priority of a candidate's tier. The band is used only with latency order.
func (l *tierOrder) priority(c *Candidate, band Band) int {
	near := nearness(l.viewer, c)
	if near == TierOwn {
		return l.first(TierOwn)
	}
	if band == NoBand {
		band = likelyBands[near]
	}
	at := l.first(TierOther)
	if l.latency && band != NoBand {
		at = l.first(TierLatency) + int(band) - 1
	} else if !l.latency && near != TierOther {
		at = l.first(near)
	} else if i := slices.Index(l.failover, c.Locality.Region); i >= 0 {
		at = l.first(TierFailover) + i
	}
	return at
}

// nearness returns what a candidate shares with the viewer. Unknown fields match nothing.
// Zones with the same name in two regions are different.
func nearness(v discovery.Viewer, c *Candidate) Tier {
	switch {
	case isLocal(v, c):
		return TierOwn
	case !equalNonEmpty(v.Locality.Region, c.Locality.Region):
		return TierOther
	case !equalNonEmpty(v.Locality.Zone, c.Locality.Zone):
		return TierRegion
	case !equalNonEmpty(v.Locality.Subzone, c.Locality.Subzone):
		return TierZone
	}
	return TierSubzone
}

func isLocal(v discovery.Viewer, c *Candidate) bool { return v.Cluster != "" && v.Cluster == c.Cluster }

func equalNonEmpty(a, b string) bool { return a != "" && a == b }

// Band is a range of round-trip times that count as equally near. Band 1 is the nearest.
// Band b has the times from 2^(b-2) to 2^(b-1) milliseconds. The first band has all times
// below 1 ms, and the last one all from 512 ms.
//
// Each band is twice as wide as the one before, because clients notice the ratio of two
// times, not the difference. 5, 40 and 120 ms are always in three bands.
type Band uint8

const (
	// NoBand means that no time was measured.
	NoBand Band = 0
	// Bands is the number of bands.
	Bands = 11
	// bandUnit is the end of the first band. Two zones of a region are about a millisecond
	// apart, and smaller differences do not matter.
	bandUnit = time.Millisecond
)

// NextBand returns the band of a round-trip time. The previous band stays until the time is
// below 2/3 of its start or above 3/2 of its end. So jitter of 30 % changes the band at most
// once: changing back would need a factor of 1.5² = 2.25, and 1.3 / 0.7 is only 1.86.
func NextBand(previous Band, rtt time.Duration) Band {
	if rtt <= 0 {
		return NoBand
	}
	if previous > NoBand && previous <= Bands {
		// rtt may be any number, so only the ends are multiplied: they can't overflow.
		low := previous == 1 || rtt >= bandEnd(previous-1)*2/3
		high := previous == Bands || rtt < bandEnd(previous)*3/2
		if low && high {
			return previous
		}
	}
	return min(Band(1+bits.Len64(uint64(rtt/bandUnit))), Bands)
}

// bandEnd returns the first time above a band.
func bandEnd(b Band) time.Duration { return bandUnit << (b - 1) }

// likelyBands has the band of a candidate that was not measured, if it is in the viewer's
// zone or region. Otherwise it would come after a measured cluster on another continent. Clouds
// promise less than 1 ms inside a zone and about 1 to 2 ms between the zones of a region.
var likelyBands = [Tiers]Band{TierSubzone: 1, TierZone: 1, TierRegion: 3}
