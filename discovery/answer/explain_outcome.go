package answer

import (
	"cmp"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// outcome says whether a cluster gets traffic, and why. It is package locality's verdict, corrected for what that
// package does not know: IP families, virtual IPs and the tunnel.
//
// A cluster is selected if In is set, out (not eligible) if its Tier is TierOut, and otherwise on standby.
type outcome struct {
	locality.Verdict
	reasonLabel    string // why, for programs: Explained.Reason
	ruleText       string // why, in words: Explained.Rule
	lacksFamily    bool   // the cluster is out only because it lacks the clients' IP family
	lacksVirtualIP bool   // it is out because clients have no virtual IP at which to enter the tunnel
}

// outcomeOf returns the outcome for one cluster.
func (ex *explainer) outcomeOf(cluster int) outcome {
	if ex.lacksVirtualIP(cluster) {
		return outcome{
			Verdict:        locality.Verdict{Tier: locality.TierOut},
			reasonLabel:    "no_virtual_ip",
			ruleText:       serving.NoVirtualIP.String(),
			lacksVirtualIP: true,
		}
	}

	c := &ex.candidates[cluster]
	o := ex.decision.familyOutcome(cluster)
	o.Share = ex.decision.actualShare(cluster, ex.candidates)
	o.reasonLabel = o.Reason.Label()
	o.ruleText = o.Rule()
	if c.Drained { // not an operator's drain: the user asks what happens without this cluster (Question.Without)
		o.ruleText = serving.Lost.String()
	}

	if ex.tunnel != nil { // the clients use the tunnel, which may choose differently than DNS
		ex.tunnel.correctOutcome(&o, c.Cluster)
	}
	return o
}

// familyOutcome returns a cluster's verdict in the IP family that clients use, and notes if that alone rules it out.
func (d *Decision) familyOutcome(cluster int) outcome {
	inClientFamily := d.effectivePlan().Verdicts[cluster]
	inAnyFamily := d.All.Verdicts[cluster]
	switch {
	case inClientFamily.Tier != locality.TierOut:
		return outcome{Verdict: inClientFamily}
	case inAnyFamily.Tier == locality.TierOut:
		return outcome{Verdict: inAnyFamily} // it has the reason that applies to both families
	default:
		return outcome{Verdict: inClientFamily, lacksFamily: true}
	}
}

// lacksVirtualIP reports whether a cluster behind the tunnel is passed over, because local clients have no virtual IP.
func (ex *explainer) lacksVirtualIP(cluster int) bool {
	if ex.isElsewhere {
		return false // the virtual IPs of clients outside the local cluster are unknown
	}
	d := ex.decision
	if d.Routes[cluster].Reach != locality.ByTunnel || d.HasVirtualIP() {
		return false
	}

	// The missing virtual IP matters if the cluster is selected. For a standby, it matters only while DNS replaces the
	// selected clusters with others that need no tunnel: the standby cannot be one of those.
	verdict := d.All.Verdicts[cluster]
	isBypassed := d.bypassesTunnel() && verdict.Tier != locality.TierOut
	return verdict.In || isBypassed
}

// ruleOut marks the cluster as not eligible, for the given reason.
func (o *outcome) ruleOut(label, text string) {
	o.Tier = locality.TierOut
	o.setReason(label, text)
}

// setReason replaces the label and the text, each unless the new one is empty.
func (o *outcome) setReason(label, text string) {
	o.reasonLabel = cmp.Or(label, o.reasonLabel)
	o.ruleText = cmp.Or(text, o.ruleText)
}
