package answer

import (
	"fmt"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
)

// This file explains what happens to a cluster that has no usable address in one IP family. The answers in the primary
// family decide where clients go, so a cluster that lacks it is left out. If a selected cluster lacks the secondary
// family, the name has no records of that family. If it only fails its checks there, other clusters may take over.

// familyReason is the Explained.Reason of a cluster without an address in the primary family.
const familyReason = "no_ip_family"

// explainFamilies adds to a cluster's explanation what its IP families change.
func (d *Decision) explainFamilies(cluster int, o outcome, x *Explained) {
	switch {
	case o.lacksFamily:
		x.Reason = familyReason
		x.Rule = d.describeMissingPrimary(cluster)
	case x.State == stateIn:
		x.Rule += d.describeMissingSecondary(cluster)
	case d.takesOverSecondary(cluster):
		x.Rule += "; takes over in " + recordType(d.families.secondary()) + " records"
	}

	if text, remedy := d.describeFamilyGap(cluster); text != "" {
		x.Problem = text + ": " + remedy
	}
}

// describeMissingPrimary says which records still have a cluster that lacks the primary family.
func (d *Decision) describeMissingPrimary(cluster int) string {
	text := "no usable " + d.families.primary.name() + " address"
	if d.takesOverSecondary(cluster) {
		text += ", so in " + recordType(d.families.secondary()) + " and SRV records only"
	} else if d.families.clients.HaveBoth() {
		text += ", so in SRV records only"
	}
	return text
}

// describeMissingSecondary says how the records change because a selected cluster lacks the secondary family. It
// returns "" if they do not.
func (d *Decision) describeMissingSecondary(cluster int) string {
	f := d.families.secondary()
	possible := d.planWithin(f) // among the clusters that have the family
	areRecordsWithheld := d.answerPlan(f).Empty() && !possible.Empty()

	switch {
	case areRecordsWithheld && possible.Verdicts[cluster].Tier == locality.TierOut:
		return fmt.Sprintf("; no usable %s address, so no %s records", f.name(), recordType(f))
	case d.secondaryFailsOver() && d.Routes[cluster].failsIn(f):
		return fmt.Sprintf("; no usable %s address, so not in %s records", f.name(), recordType(f))
	}
	return ""
}

// takesOverSecondary reports whether the secondary family has failed over to a cluster.
func (d *Decision) takesOverSecondary(cluster int) bool {
	return d.secondaryFailsOver() && d.planWithin(d.families.secondary()).Verdicts[cluster].In
}

// secondaryFailsOver reports whether failed health checks have moved the answers in the secondary family.
func (d *Decision) secondaryFailsOver() bool {
	return !d.tunnelPicksCluster() && d.failsOver(d.families.secondary())
}

func recordType(f family) string { return ofFamily(f, "A", "AAAA") }

// missingFamily returns a family that clients use, in which a selected cluster has no usable address. For a cluster
// behind the tunnel, the addresses that count are the service's virtual IPs.
func (d *Decision) missingFamily(cluster int) (missing family, isMissing bool) {
	if !d.All.Verdicts[cluster].In || d.tunnelPicksCluster() {
		return missing, false
	}

	r := &d.Routes[cluster]
	if r.Reach == locality.ByTunnel {
		if !d.families.clients.HaveBoth() {
			return missing, false // a virtual IP has the families of the cluster, or is on loopback
		}
		r = &d.virtual.route
	}

	for _, f := range []family{ipv4, ipv6} {
		hasFailedOver := r.failsIn(f) && d.failsOver(f)
		isUsed := f == d.families.primary || hasFailedOver
		if d.families.clients == ipfamily.Mixed {
			isUsed = !d.planWithin(f).Empty() // a service need not have both families
		}
		if isUsed && !r.hasAddress(f) {
			return f, true
		}
	}
	return missing, false
}

// describeFamilyGap says why a selected cluster does not get its share, and returns the remedy. Both are "" if it
// does. Together they fit MaxLine.
func (d *Decision) describeFamilyGap(cluster int) (text, remedy string) {
	f, isMissing := d.missingFamily(cluster)
	if !isMissing {
		return "", ""
	}

	name := f.name()
	text = "it has no usable " + name + " address"
	remedy = "give it an " + name + " address, or export the service through the tunnel"
	if d.Routes[cluster].Reach == locality.ByService {
		remedy = "add " + name + " to the Service with ipFamilyPolicy"
	}
	hasFailed := d.Routes[cluster].failsIn(f)
	if hasFailed {
		text = "no " + name + " address passes its health check"
		remedy = "check its gateway and the firewall"
	}

	switch {
	case !d.families.clients.HaveBoth():
		text += ", so " + name + "-only clients cannot reach it"
		remedy += ". If there are no such clients, set import.ipFamilies in watcher.yaml"
	case d.HasVirtualIP() && !d.virtual.route.hasAddress(f.other()):
		text += ", and the virtual IP forwards only " + name
	case hasFailed:
		text += ", so clients that use " + name + " go to other clusters"
	default:
		text += ", and the selected clusters have no IP family in common, so DNS cannot keep their shares"
	}
	return text, remedy
}
