package locality

import "cmp"

// admission grades candidates by how fit they are for traffic, the best first. Only those at the best level present are
// eligible. So even a cluster that fails its health checks gets traffic if there is no better one.
type admission uint8

const (
	always      admission = iota // nothing stands against the candidate
	unchecked                    // its gateway's first check is pending
	drained                      // drained by an operator: Candidate.Spare, not Candidate.Drained
	partlyUp                     // its gateway is up on secondary ports only
	gatewayDown                  // its gateway is down
	lastResort                   // its gateway is down and the cluster sends no heartbeats
	never                        // it has an unusableReason
)

// selectEligible decides which candidates may get traffic: those at the best admission level that no priority outranks.
// A candidate is outranked if its isthmus.dev/priority number is higher than that of the clusters which serve.
func (d *decision) selectEligible() {
	d.activePriority = d.findActivePriority()

	d.admitted = never
	for i, place := range d.placements {
		if !d.isOutranked(i) {
			d.admitted = min(d.admitted, place.admission)
		}
	}
}

// admits reports whether a candidate is eligible.
func (d *decision) admits(i int) bool {
	return d.placements[i].admission == d.admitted && d.admitted != never && !d.isOutranked(i)
}

// admission returns the eligibility level of a candidate that has an address.
// silent says that its heartbeats have stopped.
func (c *Candidate) admission(silent bool) admission {
	gateway := c.Gateway
	if !c.Reach.Remote() { // no gateway is on the path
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

// unusableReason returns why a candidate is ineligible regardless of other candidates, or ReasonNone.
func (c *Candidate) unusableReason() Reason {
	switch {
	case c.Drained: // the caller has left it out
		return ReasonDrained
	case c.Ready == 0 && !c.Holds: // during a failover delay, it keeps its clients without a ready endpoint
		return ReasonNoReady
	case !c.Reach.OK():
		return cmp.Or(unreachableReasons[c.Reach], ReasonNoAddress)
	}
	return ReasonNone
}

var unreachableReasons = map[Reach]Reason{
	NoGateway:  ReasonNoGateway,
	Unresolved: ReasonUnresolved,
	NoHost:     ReasonNoHost,
	Refused:    ReasonRefused,
	NoTunnel:   ReasonNoTunnel,
}
