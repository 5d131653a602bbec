package locality

import (
	"cmp"
	"fmt"
	"strconv"
	"time"
)

// Reason is the rule that decided about a candidate.
type Reason uint8

// The reasons for candidates that are in, on standby, and out.
const (
	ReasonNone       Reason = iota // no verdict has it
	ReasonChosen                   // in
	ReasonSpill                    // in
	ReasonDistribute               // in
	ReasonPanic                    // in
	ReasonSpare                    // in
	ReasonLastResort               // in
	ReasonStandby
	ReasonUnmatched
	ReasonDown       // out
	ReasonDownSilent // out
	ReasonNoReady    // out
	ReasonNoAddress  // out
	ReasonNoGateway  // out
	ReasonUnresolved // out
	ReasonNoHost     // out
	ReasonRefused    // out
	ReasonDrained    // out
	ReasonUnchecked  // out
	ReasonPartly     // on standby
	ReasonNoTunnel   // out
	// Reasons is the number of reasons, for an array by reason.
	Reasons
)

// reasons holds each Reason's human-readable text and metric label.
var reasons = [Reasons]struct{ text, label string }{
	ReasonNone:       {"none", "none"},
	ReasonChosen:     {"nearest available", "nearest"},
	ReasonSpill:      {"nearer tiers have too few ready endpoints", "spill"},
	ReasonDistribute: {"distribute rule", "distribute"},
	ReasonPanic:      {"gateway down, but no alternative", "panic"},
	ReasonLastResort: {"no heartbeat and gateway down, but no alternative", "last_resort"},
	ReasonStandby:    {"a nearer tier is available", "standby"},
	ReasonUnmatched:  {"no pattern of the distribute rule matches", "unmatched"},
	ReasonDown:       {"gateway down", "gateway_down"},
	ReasonDownSilent: {"no heartbeat and gateway down", "silent_and_gateway_down"},
	ReasonNoReady:    {"no ready endpoint", "no_ready"},
	ReasonNoAddress:  {"no address", "no_address"},
	ReasonNoGateway:  {"no gateway", "no_gateway"},
	ReasonUnresolved: {"gateway host name not resolved", "unresolved"},
	ReasonNoHost:     {"gateway host name has no address", "no_host"},
	ReasonRefused:    {"address points to the local cluster or host", "refused"},
	ReasonDrained:    {"drained", "drained"},
	ReasonUnchecked:  {"gateway not checked yet", "gateway_unchecked"},
	ReasonPartly:     {"gateway up on secondary ports only", "gateway_partly"},
	ReasonSpare:      {"drained, but no alternative", "drained_only"},
	ReasonNoTunnel:   {"no local tunnel", "no_tunnel"},
}

// String returns the text of the rule, for _why and explain.
func (r Reason) String() string { return reasons[min(r, Reasons-1)].text }

// Label returns the rule's name in metrics.
func (r Reason) Label() string { return reasons[min(r, Reasons-1)].label }

// Rule returns the text of the rule that decided, for _why and explain.
func (v Verdict) Rule() string {
	rule := v.Reason.String()
	if v.outranked {
		rule = "a cluster with a lower priority number is available"
	}
	if v.Detail != "" {
		rule += " (" + v.Detail + ")"
	}
	switch {
	case v.frozen:
		return rule + "; no heartbeat from most clusters: local cluster is cut off"
	case v.Stale && v.keepsTier:
		return rule + "; no heartbeat"
	case v.Stale:
		return rule + "; no heartbeat, demoted one tier"
	}
	return rule
}

// Standing returns the verdict without its rule, as in "in tier=3(other) weight=3 share=60%",
// "standby tier=3(other) weight=3" or "out weight=0".
func (v Verdict) Standing() string {
	switch {
	case v.In:
		return fmt.Sprintf("in tier=%d(%s) weight=%d share=%s%%", v.Priority, v.Tier, v.Weight, strconv.FormatFloat(v.Share*100, 'g', 3, 64))
	case v.Tier == TierOut:
		return "out weight=0"
	}
	return fmt.Sprintf("standby tier=%d(%s) weight=%d", v.Priority, v.Tier, v.Weight)
}

// String returns the tier's name in _why, in metrics and in the API.
func (t Tier) String() string {
	names := [Tiers]string{
		TierOwn: "own", TierSubzone: "subzone", TierZone: "zone", TierRegion: "region",
		TierLatency: "latency", TierFailover: "failover", TierOther: "other", TierDistribute: "distribute",
	}
	if t < 0 || t >= Tiers {
		return "out"
	}
	return names[t]
}

// bandTexts describe the bands in explanations.
var bandTexts = [Bands + 1]string{
	"round trip not measured", "round trip below 1ms",
	"round trip 1ms to 2ms", "round trip 2ms to 4ms", "round trip 4ms to 8ms", "round trip 8ms to 16ms",
	"round trip 16ms to 32ms", "round trip 32ms to 64ms", "round trip 64ms to 128ms", "round trip 128ms to 256ms",
	"round trip 256ms to 512ms", "round trip above 512ms",
}

// The names of paths and states in explanations.
var (
	reachNames     = map[Reach]string{ByService: "service", ByEndpoint: "endpoint", ByGateway: "gateway", ByTunnel: "tunnel"}
	gatewayNames   = map[Gateway]string{GatewayUp: "up", GatewayPartly: "partly", GatewayDown: "down"}
	freshnessNames = map[Freshness]string{Silent: "silent", Frozen: "frozen"}
)

// String returns the path's name in explanations.
func (r Reach) String() string { return cmp.Or(reachNames[r], "none") }

// String returns the state's name in explanations.
func (g Gateway) String() string { return cmp.Or(gatewayNames[g], "unknown") }

// String returns the state's name in explanations.
func (f Freshness) String() string { return cmp.Or(freshnessNames[f], "fresh") }

// RoundTrip returns a time as text, "-" if it was not measured. It is always in milliseconds,
// because dig does not show the µ of a TXT record.
func RoundTrip(d time.Duration) string {
	const least = 10 * time.Microsecond
	if d <= 0 {
		return "-"
	}
	ms := float64(max(d, least)) / float64(time.Millisecond)
	if ms >= 100 {
		return strconv.FormatFloat(ms, 'f', 0, 64) + "ms"
	}
	return strconv.FormatFloat(ms, 'g', 3, 64) + "ms"
}

// FailsChecks reports whether a candidate fails its health checks, even if it gets traffic for lack of a better one.
func (r Reason) FailsChecks() bool {
	return r == ReasonDown || r == ReasonDownSilent || r == ReasonPanic || r == ReasonLastResort
}
