package locality

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// fullLoad represents 100 % of the answers in fixed point. Sums are exact, so no tier gets traffic from a rounding
// error and the order of the candidates does not matter.
const fullLoad = 1 << 62

// DefaultSpillBelow is the percentage of ready endpoints that a group needs to keep its whole
// load. With 50 % it keeps its load during a rolling update that doubles the Pods, and while
// one of two Pods crashes.
const DefaultSpillBelow = 50

// group is a set of candidates that share a load: a tier, or the candidates of one pattern of
// a distribute rule, silent ones separately.
type group struct {
	healthy, total uint64 // endpoints: ready in eligible candidates, and all
	weight         uint64 // the sum of the eligible candidates' weights
	begin, load    uint64 // its range of the answers, in units of 1/fullLoad
}

// assignShares divides the answers among groups.
func (d *decision) assignShares() {
	d.priority = d.activePriority()
	d.admit = never
	for i, at := range d.placements {
		if !d.isOutranked(i) {
			d.admit = min(d.admit, at.admission)
		}
	}
	if len(d.portions) > 0 {
		d.buildGroups(2*len(d.portions), func(at *placement) int {
			switch {
			case at.portion < 0:
				return -1
			case at.silent:
				return 2*at.portion + 1
			}
			return 2 * at.portion
		})
		if d.distributed = distribute(d.groups, d.portions, d.spillBelow); d.distributed {
			return
		}
	}
	d.buildGroups(len(d.order.tiers()), func(at *placement) int { return at.priority })
	spill(d.groups, 0, fullLoad, d.spillBelow)
}

// buildGroups makes n groups and adds each candidate to its group.
func (d *decision) buildGroups(n int, of func(*placement) int) {
	d.groups = make([]group, n)
	for i := range d.candidates {
		at := &d.placements[i]
		at.group = of(at)
		// A candidate that is left out on purpose, or is not checked yet, does not lower its tier's health.
		isPassedOver := !d.admits(i) && (at.admission == unchecked || at.admission == drained)
		if at.group < 0 || d.candidates[i].Drained || isPassedOver || d.candidates[i].Priority != d.priority {
			continue
		}
		g := &d.groups[at.group]
		g.total += d.candidates[i].reachableEndpoints()
		if d.admits(i) {
			ready, _ := d.candidates[i].endpoints()
			g.healthy += ready
			g.weight += d.weight(i)
		}
	}
}

// reachableEndpoints returns how many endpoints clients can reach, or probably will again: if the gateway
// is down or its host name is not resolved yet, or if there is no address because none is ready.
// A tier that counted others would lose a part of its clients forever.
func (c *Candidate) reachableEndpoints() uint64 {
	ready, total := c.endpoints()
	lacksAddress := c.Reach == NoAddress && ready > 0
	if c.Reach == NoGateway || c.Reach == NoHost || c.Reach == Refused || lacksAddress {
		return 0
	}
	return total
}

// weight returns a candidate's weight inside its group: the sum of the weights of its ready
// endpoints. The last limit keeps the sum of all candidates within 64 bits.
func (d *decision) weight(i int) uint64 {
	c := &d.candidates[i]
	ready, _ := c.endpoints()
	w := ready * uint64(min(max(c.Weight, 1), discovery.MaxWeight))
	return min(w, math.MaxInt64/uint64(len(d.candidates)))
}

// health returns the part of its load that a group keeps, from 0 to fullLoad:
//
//	health(P) = min(100 %, healthy(P) / total(P) / spillBelow)
//
// It is rounded up, so that the healths of groups which are just enough sum to fullLoad. With
// a spillBelow of 0, one ready endpoint is enough.
func health(healthy, total uint64, spillBelow uint32) uint64 {
	num, den := 100*healthy, uint64(spillBelow)*total
	if num >= den {
		return fullLoad * min(healthy, 1)
	}
	hi, lo := bits.Mul64(num, fullLoad)
	q, r := bits.Div64(hi, lo, den) // hi < den since num < den
	return q + min(r, 1)
}

// scale returns x × num / den, rounded down. The result must fit 64 bits.
func scale(x, num, den uint64) uint64 {
	hi, lo := bits.Mul64(x, num)
	q, _ := bits.Div64(hi, lo, den)
	return q
}

// spill divides a load among groups in their order. Each group takes as much as its health
// allows, and the next one gets the rest. If all groups together are not healthy enough, the
// load is divided in proportion to their health. This is Envoy's algorithm ("Priority levels"
// in its architecture overview). Its overprovisioning factor is the inverse of spillBelow:
//
//	total = min(100 %, Σ health(P))
//	load(P) = min(100 % − Σ load of those before, health(P) / total)
func spill(groups []group, begin, load uint64, spillBelow uint32) {
	var total uint64
	for i := range groups {
		total = min(total+health(groups[i].healthy, groups[i].total, spillBelow), fullLoad)
	}
	if total == 0 {
		return
	}
	var sum, done uint64 // of the healths, and of the load so far
	for i := range groups {
		sum = min(sum+health(groups[i].healthy, groups[i].total, spillBelow), total)
		upTo := scale(load, sum, total)
		groups[i].begin, groups[i].load = begin+done, upTo-done
		done = upTo
	}
}

// distribute divides all answers among the patterns of a distribute rule. This is Envoy's
// algorithm for weighted localities ("Locality weighted load balancing"):
//
//	effective(L) = weight(L) × health(L)
//	load(L) = effective(L) / Σ effective
//
// There are two groups for each pattern: first its candidates that are not silent, then the
// silent ones. The pattern's load spills from the first to the second. distribute returns false
// if no pattern has candidates.
func distribute(groups []group, to []portion, spillBelow uint32) bool {
	effective := make([]uint64, len(to))
	var total uint64
	for i := range to {
		a, b := &groups[2*i], &groups[2*i+1]
		// The last 14 bits are dropped, so that the sum fits 64 bits: there are at most 100
		// patterns, each with a weight of at most 100.
		effective[i] = uint64(to[i].weight) * (health(a.healthy+b.healthy, a.total+b.total, spillBelow) >> 14)
		total += effective[i]
	}
	if total == 0 {
		return false
	}
	var sum, done uint64
	for i := range to {
		sum += effective[i]
		upTo := scale(fullLoad, sum, total)
		spill(groups[2*i:2*i+2], done, upTo-done, spillBelow)
		done = upTo
	}
	return true
}

// Verdict is the decision about one candidate.
type Verdict struct {
	// Tier is the kind of the candidate's tier. TierOut means that it is not eligible now.
	Tier Tier
	// Priority is the place of its tier, less than MaxPriorities. Lower ones are used first.
	// SRV records of standbys have this priority.
	Priority int
	// Weight is its weight inside its tier, 0 if it is out.
	Weight uint64
	// Share is its part of all answers, 0 to 1. It is greater than 0 if the candidate is in.
	Share float64
	// In reports whether it gets any answers now.
	In bool
	// Stale reports that the candidate's record may be outdated. Answers with this candidate
	// are marked (Extended DNS Error 3). It is false if the candidate is out.
	Stale bool
	// Band is its latency band, for the next decision.
	Band Band
	// Reason is the rule that decided. Detail is its pattern with the weight, or a band. Rule
	// returns both as text.
	Reason Reason
	Detail string

	frozen    bool // stale, but in its own tier
	keepsTier bool // stale, but heartbeats do not move it
	outranked bool // on standby because of its priority number
}

// setVerdicts makes the verdicts from the loads of the groups, and the ranges for Pick.
func (p *Plan) setVerdicts(d *decision) {
	nearest := slices.IndexFunc(d.groups, func(g group) bool { return g.load > 0 })
	for i := range p.Verdicts {
		at := &d.placements[i]
		if d.isOutranked(i) && at.admission <= d.admit {
			d.setOutranked(i)
			continue
		}
		servesSomePorts := at.admission == partlyUp && !d.candidates[i].Spare && d.candidates[i].Priority == d.priority // SRV records point to the ports that are up
		if !d.admits(i) && !servesSomePorts {
			p.Verdicts[i] = Verdict{Tier: TierOut, Band: p.Verdicts[i].Band, Reason: d.outReason(i)}
			continue
		}
		d.setVerdict(i, nearest)
		if p.Verdicts[i].In {
			p.chosen = append(p.chosen, i)
		}
	}
	// By name, because a plan must not depend on the order of the candidates.
	slices.SortFunc(p.chosen, func(a, b int) int {
		return cmp.Or(cmp.Compare(d.placements[a].group, d.placements[b].group),
			cmp.Compare(d.candidates[a].Cluster, d.candidates[b].Cluster))
	})
	p.assignRanges(d)
}

// outReason returns why a candidate is out.
func (d *decision) outReason(i int) Reason {
	at := &d.placements[i]
	if at.admission == partlyUp && !d.candidates[i].Spare { // another priority is active, so SRV records must not point to it
		return ReasonDown
	}
	return cmp.Or(at.unusable, outReasons[at.admission])
}

// outReasons has why a usable candidate is out, by its eligibility level.
var outReasons = [never + 1]Reason{
	unchecked:   ReasonUnchecked,
	drained:     ReasonDrained,
	partlyUp:    ReasonDrained, // otherwise it is on standby
	gatewayDown: ReasonDown,
	lastResort:  ReasonDownSilent,
}

// setVerdict fills in the verdict of an eligible candidate. nearest is the first group with a load.
func (d *decision) setVerdict(i, nearest int) {
	v, at := &d.verdicts[i], &d.placements[i]
	v.Priority, v.Weight, v.Reason = at.priority, d.weight(i), ReasonStandby
	var g group
	if at.group >= 0 {
		g = d.groups[at.group]
	}
	if g.load > 0 && d.admits(i) {
		v.In, v.Reason = true, d.inReason(at.group == nearest)
		v.Share = float64(g.load) / fullLoad * (float64(v.Weight) / float64(g.weight))
	}
	switch {
	case !d.admits(i):
		v.Reason = ReasonPartly
	case !d.distributed:
		v.Detail = d.detail(v, at)
	case at.portion < 0:
		v.Reason = ReasonUnmatched
	default:
		v.Priority = at.group % 2
		v.Weight = d.portionWeight(at, v.Weight)
		v.Detail = d.portions[at.portion].text
	}
	v.Tier = d.order.tiers()[v.Priority]
}

// inReason returns why a candidate is in.
func (d *decision) inReason(nearest bool) Reason {
	switch {
	case d.admit == drained:
		return ReasonSpare
	case d.admit == partlyUp || d.admit == gatewayDown:
		return ReasonPanic
	case d.admit == lastResort:
		return ReasonLastResort
	case d.distributed:
		return ReasonDistribute
	case nearest:
		return ReasonChosen
	}
	return ReasonSpill
}

// detail returns what else decided the tier, "" if its kind says enough.
func (d *decision) detail(v *Verdict, at *placement) string {
	switch {
	case len(d.portions) > 0:
		return "no pattern of the distribute rule has candidates"
	case v.Reason == ReasonSpill:
		return fmt.Sprintf("spillBelow: %d%%", d.spillBelow)
	case d.order.latency && d.order.tiers()[at.priority] != TierOwn:
		return bandTexts[v.Band]
	}
	return ""
}

// portionWeight returns a candidate's weight among all candidates of a distribute rule, which
// are one tier. It is the candidate's part of its pattern's load, in 1/10,000 of all answers.
func (d *decision) portionWeight(at *placement, weight uint64) uint64 {
	const parts = 10_000
	load := d.groups[2*at.portion].load + d.groups[2*at.portion+1].load
	// Rounded to the nearest number, but at least 1.
	double := scale(2*parts, scale(load, weight, d.groups[at.group].weight), fullLoad)
	return max((double+1)/2, 1)
}
