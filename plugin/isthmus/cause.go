package isthmus

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/pkg/dnscause"
)

// A cause says why a lookup has no records. It is sent as an Extended DNS Error (RFC 8914), names no cluster and no
// address, and is short enough for any client's buffer. The _why record has the details.
const (
	causeNoTable     = "the agent has never reached a watcher: read its log"
	causeIncomplete  = "the watcher still waits for remote clusters: run isthmus status"
	causeMoreMembers = "the watcher has not sent all members yet"
	causeUnlisted    = "its cluster publishes only some members"
	causeNoVirtualIP = "its virtual IP does not exist yet: run isthmus status"
	causeSharedIP    = "behind the tunnel, it has no address of its own" + seeWhy
	causeBalanced    = "its gateway balances across all members" + seeWhy
	causeLoopback    = "only clients on the tunnel's machine can use its virtual IP"
	causeOutOfScope  = "no endpoint is in that zone or region"
	causeNoFamily    = "no IP family has an address that clients can use" + seeWhy

	seeWhy = ": query TXT _why.NAME"
)

// fail records the cause of a result without records, and returns the result.
func (q *query) fail(res result, cause string) result {
	q.cause = cause
	return res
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
		q.cause = causeSharedIP
	case !d.HasVirtualIP():
		q.cause = causeNoVirtualIP
	default: // the virtual IP exists, but routeTo withholds a loopback address from clients on other hosts
		q.cause = causeLoopback
	}
}

// addExtendedErrors adds the cause of a failure, and why the reply is stale, if the client uses EDNS.
func (q *query) addExtendedErrors(m *dns.Msg) {
	whyStale := ""
	switch {
	case q.link.Stale() && q.link.ready():
		whyStale = dnscause.NoWatcher
	case q.stale:
		whyStale = "no heartbeat from the cluster"
	}

	hasCause := q.cause != "" && len(m.Answer) == 0
	needsErrors := hasCause || whyStale != ""
	if !needsErrors || q.req.IsEdns0() == nil {
		return
	}

	// Size, version and flags are filled in by CoreDNS from the request's.
	opt := &dns.OPT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeOPT}}
	if whyStale != "" {
		code := dns.ExtendedErrorCodeStaleAnswer
		if m.Rcode == dns.RcodeNameError {
			code = dns.ExtendedErrorCodeStaleNXDOMAINAnswer
		}
		opt.Option = append(opt.Option, &dns.EDNS0_EDE{InfoCode: code, ExtraText: whyStale})
	}
	if hasCause {
		code := dns.ExtendedErrorCodeOther
		if m.Rcode == dns.RcodeServerFailure {
			code = dns.ExtendedErrorCodeNotReady
		}
		opt.Option = append(opt.Option, &dns.EDNS0_EDE{InfoCode: code, ExtraText: q.cause})
	}
	m.Extra = append(m.Extra, opt)
}

// writeFailure responds with SERVFAIL. CoreDNS would write that itself, but without the cause.
func (q *query) writeFailure(w dns.ResponseWriter) (int, error) {
	if q.req.IsEdns0() == nil {
		return dns.RcodeServerFailure, nil
	}

	m := new(dns.Msg).SetRcode(q.req, dns.RcodeServerFailure)
	q.addExtendedErrors(m)
	_ = w.WriteMsg(m)            // it fails if the client is gone
	return dns.RcodeSuccess, nil // tells CoreDNS that the response is written
}
