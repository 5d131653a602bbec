package isthmus

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
)

// This file handles a query for an existing service that finds no address. It chooses between NODATA and SERVFAIL, and
// sets the cause: a short text that the client receives as an Extended DNS Error.

// emptyResult returns the result when a cluster has no address, or for anyCluster when none has. It is SERVFAIL, so
// that the client retries, if an address is pending or the table is incomplete.
func (q *query) emptyResult(d *answer.Decision, cluster int) result {
	switch {
	case d.Unresolved(cluster):
		return q.fail(resultServFail, whyEmpty(d, cluster))
	case cluster == anyCluster && d.All.Empty() && !q.link.Table().Complete():
		return q.fail(resultServFail, causeIncomplete)
	case cluster != anyCluster && d.Routes[cluster].Reach == locality.ByTunnel && !q.hasOwnVirtualIP:
		return q.fail(resultNoData, causeNoOwnAddress)
	}
	return q.fail(resultNoData, whyEmpty(d, cluster))
}

// whyEmpty returns the cause of an empty answer. If the query names an unusable cluster, that is the cluster's reason.
// Otherwise it is why the whole service has no address, or "" if the service resolves in either IP family.
func whyEmpty(d *answer.Decision, cluster int) string {
	switch {
	case cluster != anyCluster && d.All.Verdicts[cluster].Tier == locality.TierOut:
		return describeReasons(d.All.Verdicts[cluster : cluster+1])
	case resolvesInAnyFamily(d):
		return ""
	case d.All.Empty():
		return describeReasons(d.All.Verdicts)
	case d.Tunnelled() && !d.HasVirtualIP():
		return causeNoVirtualIP
	}
	return causeNoFamily
}

// resolvesInAnyFamily reports whether a cluster is selected for A or for AAAA queries.
func resolvesInAnyFamily(d *answer.Decision) bool {
	return !d.Plan(ipv4).Empty() || !d.Plan(ipv6).Empty()
}

// describeReasons returns a cause with the first distinct reasons why clusters are unusable.
func describeReasons(verdicts []locality.Verdict) string {
	const maxReasons = 2
	var texts []string
	for i := 0; i < len(verdicts) && len(texts) < maxReasons; i++ {
		text := verdicts[i].Reason.String()
		if verdicts[i].Reason == locality.ReasonNoTunnel { // it has several causes, such as the limit of virtual IPs
			text = "no path through the local tunnel"
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, ", or ") + seeWhy
}

// explainEmptyRoute refines the cause when a cluster is usable, but lacks an address of the queried IP family.
// Usually its addresses are in the other family, and the cause stays. Otherwise the cluster is behind the tunnel,
// and the new cause says why the client gets no virtual IP. isClusterNamed is true if the query asks for that cluster.
func (q *query) explainEmptyRoute(d *answer.Decision, cluster int, isClusterNamed bool) {
	acceptsVirtualIP := q.acceptsVirtualIP(isClusterNamed)
	route := &d.Routes[cluster]
	if acceptsVirtualIP {
		otherIsV6 := q.qtype != dns.TypeAAAA
		route = q.routeTo(d, cluster, otherIsV6)
	}
	hasOtherFamily := len(route.V4)+len(route.V6) > 0
	if hasOtherFamily {
		return
	}

	switch {
	case !acceptsVirtualIP: // the name asks for particular clusters, but the virtual IP may forward to any
		q.cause = causeNoOwnAddress
	case !d.HasVirtualIP():
		q.cause = causeNoVirtualIP
	default: // the virtual IP exists, but routeTo withholds a loopback address from clients on other hosts
		q.cause = causeLoopback
	}
}
