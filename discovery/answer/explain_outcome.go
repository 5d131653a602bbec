package answer

import (
	"cmp"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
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
	o.ruleText = ruleOf(o.Verdict, c)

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

// ruleOf returns the text of a verdict's rule. It rewords the cases that package locality does not know about.
func ruleOf(v locality.Verdict, c *locality.Candidate) string {
	// A cluster can count as down without a failed check of this service's gateway, for example because similar gateways
	// of that cluster have failed (ByPath). The text then names that evidence.
	isPathDown := c.IsDown() && c.Health.Evidence == pathhealth.ByPath
	isFailureInferred := (c.Health.IsDown || isPathDown) && v.Reason.FailsChecks()
	isAboutChecks := v.Reason.FailsChecks() || v.Reason == locality.ReasonUnchecked

	switch {
	case c.Drained: // not an operator's drain: the user asks what happens without this cluster (Question.Without)
		return serving.Lost.String()
	case c.Holds && c.Ready == 0 && v.In: // a failover delay keeps it selected without a ready endpoint
		return serving.Awaited.String()
	case isFailureInferred && v.In:
		return c.Health.Evidence.Failure() + ", but no alternative"
	case isFailureInferred:
		return c.Health.Evidence.Failure()
	case seemsLost(*c) && c.Health.KeepsTier && v.In:
		return pathhealth.ByHeartbeats.Failure() + ", but priorities or a failover delay keep it"
	case c.Reach == locality.ByTunnel && isAboutChecks:
		return strings.Replace(v.Rule(), "gateway", "tunnel", 1)
	}
	return v.Rule()
}
