// Package locality implements locality-aware load balancing: it divides a service's DNS answers among its clusters.
//
// The input is a viewer (the clients' location), its routing policy, and the state of each cluster that exports the
// service. The output is a [Plan], which has a verdict for each cluster and picks one cluster per answer. The package
// is pure: no I/O, goroutines, clock or random numbers. It knows neither DNS nor the table. docs/routing.md explains
// the rules.
//
//	rules.go      `routing` as written in watcher.yaml, and its validation
//	policy.go     the rules that apply to one service
//	tiers.go      how near a cluster is
//	decision.go   which clusters are eligible
//	priority.go   which of those are active, and which on standby
//	shares.go     each cluster's share, and the reason
//	pick.go       one cluster for one answer
//	freshness.go  which clusters have stopped sending heartbeats
//	reason.go     the text for _why, explain and metrics
package locality

import (
	"cmp"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// Decide assigns each candidate to a tier and divides the answers among the eligible candidates. The policy is the
// service's, compiled from viewer.Routing. The order of the candidates affects only the order of the verdicts.
//
// Candidates that are drained, or whose gateway is down or not checked yet, are excluded as long as there are others.
func Decide(viewer discovery.Viewer, policy Policy, candidates []Candidate) *Plan {
	p := &Plan{Verdicts: make([]Verdict, len(candidates))}
	if len(candidates) == 0 {
		return p
	}
	d := decision{
		portions:   policy.distributeFrom(viewer.Locality),
		spillBelow: DefaultSpillBelow,
		candidates: candidates,
		verdicts:   p.Verdicts,
		placements: make([]placement, len(candidates)),
	}
	if policy.rules.SpillBelow != nil {
		d.spillBelow = *policy.rules.SpillBelow
	}
	d.order = newTierOrder(viewer, &policy, d.portions != nil)
	d.assignTiers()
	d.assignShares()
	p.setVerdicts(&d)
	if policy.rules.Affinity == AffinityClient {
		p.prepareAffinity(candidates)
	}
	return p
}

// Candidate is a cluster that has the service, as seen by the viewer. All candidates of a
// decision have different names.
type Candidate struct {
	Cluster      string
	Locality     discovery.Locality
	Ready, Total uint32 // endpoints; a Total below Ready counts as Ready
	Weight       uint32 // per ready endpoint, relative to other clusters; 0 means 1
	Reach        Reach
	// Gateway is used only if Reach is ByGateway or ByTunnel.
	Gateway Gateway
	// Health is what other evidence than its own checks adds to Gateway.
	Health pathhealth.Health
	// Freshness indicates whether the candidate's record may be stale. It is ignored for the local cluster, whose
	// watchers deliver all records.
	Freshness Freshness
	// RTT is the smoothed round-trip time to the nearest gateway, 0 if none was measured.
	RTT time.Duration
	// Band is the candidate's previous latency band, from its last Verdict or from NextBand.
	// NoBand if there is none.
	Band Band
	// Drained makes the decision as if the cluster did not exist.
	Drained bool
	// Spare reports that an operator has drained the candidate: it gets traffic only if no other candidate is
	// available.
	Spare bool
	// Priority comes before the tiers: only the candidates with the lowest number that can serve get traffic.
	Priority uint32
	// Holds reports that its owner has delayed the failover. It counts as fully ready, even without a ready endpoint.
	Holds bool
}

// IsDown reports whether the path to the candidate does not work, by any evidence.
func (c *Candidate) IsDown() bool {
	return c.Health.IsDown || c.Reach.Remote() && c.Gateway == GatewayDown
}

// endpoints returns the numbers of endpoints that the decision goes by.
func (c *Candidate) endpoints() (ready, total uint64) {
	if c.Holds {
		ready = uint64(max(c.Ready, 1))
		return ready, ready
	}
	return uint64(c.Ready), uint64(max(c.Total, c.Ready))
}

// Reach is how a viewer reaches a candidate, or why it can't.
type Reach uint8

// The paths to a candidate, and the reasons why there is none.
const (
	NoAddress    Reach = iota // the record has no address that the viewer can use
	NoGateway                 // on another network, without a gateway
	Unresolved                // the gateway has a host name that has no address yet
	NoHost                    // the gateway has a host name, and the DNS says that it has no address
	Refused                   // the gateways' addresses point to the client's host or cluster
	NoTunnel                  // exported through a tunnel, but the local cluster has none
	ByService                 // the local cluster: the Service's own addresses
	ByEndpoint                // a shared network: the endpoints themselves
	ByGateway                 // through a gateway
	ByTunnel                  // through the tunnel, via a virtual IP in the local cluster
	reachUnknown              // above all valid values
)

// OK reports whether the candidate is reachable.
func (r Reach) OK() bool { return r >= ByService && r < reachUnknown }

// Remote reports whether the path goes through a remote cluster's gateway or tunnel.
func (r Reach) Remote() bool { return r == ByGateway || r == ByTunnel }

// Gateway is the state of a candidate's best gateway, according to health checks from the viewer's cluster.
type Gateway uint8

// The states of a gateway, from the best to the worst.
const (
	GatewayUnknown   Gateway = iota // checks are disabled; treated as up
	GatewayUp                       // the main port is up
	GatewayUnchecked                // the first check is pending
	GatewayPartly                   // only secondary ports are up
	GatewayDown                     // all ports are down
)

// decision is the state of Decide.
type decision struct {
	order       tierOrder
	portions    []portion // of the distribute rule that applies
	spillBelow  uint32    // percent
	candidates  []Candidate
	verdicts    []Verdict
	placements  []placement // of the candidates
	admit       admission   // the level of the eligible candidates
	priority    uint32      // and their priority number
	groups      []group     // tiers, or two for each pattern if distributed
	distributed bool
}

// placement is a candidate's tier, group and eligibility.
type placement struct {
	admission admission // its eligibility level
	unusable  Reason    // why it is ineligible regardless of other candidates
	priority  int       // its tier, if nothing is distributed
	portion   int       // of the distribute rule, -1 for none
	silent    bool      // so it is one tier lower
	group     int       // in decision.groups, -1 for none
}

// admission ranks candidates by eligibility. Only those at the lowest level present get traffic.
type admission uint8

const (
	always      admission = iota
	unchecked             // its gateway's first check is pending
	drained               // drained by an operator
	partlyUp              // its gateway is up on secondary ports only
	gatewayDown           // its gateway is down
	lastResort            // its gateway is down and the cluster is silent
	never
)

// assignTiers finds the tiers of all candidates. Those that are out have one, too, because the
// health of a tier depends on them.
func (d *decision) assignTiers() {
	for i := range d.candidates {
		c, v, at := &d.candidates[i], &d.verdicts[i], &d.placements[i]
		local := isLocal(d.order.viewer, c)
		v.Band = NextBand(c.Band, c.RTT)
		v.Stale = c.Freshness != Fresh && !local
		v.frozen = c.Freshness == Frozen && !local
		isSilent := c.Freshness == Silent && !local
		v.keepsTier = c.Health.KeepsTier
		at.silent = isSilent && !v.keepsTier
		at.priority = d.order.priority(c, v.Band)
		if at.silent {
			at.priority++
		}
		at.portion = matchPortion(d.portions, c.Locality)
		at.unusable = c.unusableReason()
		at.admission = c.admission(isSilent)
		if at.unusable != ReasonNone {
			at.admission = never
		}
	}
}

var unreachableReasons = map[Reach]Reason{
	NoGateway: ReasonNoGateway, Unresolved: ReasonUnresolved, NoHost: ReasonNoHost, Refused: ReasonRefused, NoTunnel: ReasonNoTunnel,
}

// unusableReason returns why a candidate is ineligible regardless of other candidates, or ReasonNone.
func (c *Candidate) unusableReason() Reason {
	switch {
	case c.Drained:
		return ReasonDrained
	case c.Ready == 0 && !c.Holds:
		return ReasonNoReady
	case !c.Reach.OK():
		return cmp.Or(unreachableReasons[c.Reach], ReasonNoAddress)
	}
	return ReasonNone
}

// admission returns the eligibility level of a candidate that has an address.
func (c *Candidate) admission(silent bool) admission {
	gateway := c.Gateway
	if !c.Reach.Remote() {
		gateway = GatewayUp
	}
	switch {
	case c.IsDown() && silent:
		return lastResort
	case c.IsDown():
		return gatewayDown
	case gateway == GatewayPartly:
		return partlyUp
	case c.Spare:
		return drained
	case gateway == GatewayUnchecked:
		return unchecked
	}
	return always
}

// admits reports whether a candidate is eligible.
func (d *decision) admits(i int) bool {
	return d.placements[i].admission == d.admit && d.admit != never && !d.isOutranked(i)
}
