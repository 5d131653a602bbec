package isthmus

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/pkg/dnscause"
)

// A lookup that fails says why, in an Extended DNS Error (RFC 8914). A cause names no cluster and no address, and is short enough for
// any client's buffer. The _why record has the details.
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

// fail records why a query has a result without records, and returns that.
func (q *query) fail(res result, cause string) result {
	q.cause = cause
	return res
}

// whyEmpty returns why the given cluster, or any cluster for -1, has no address. It is "" if there is one of either IP family.
func whyEmpty(d *answer.Decision, cluster int) string {
	switch {
	case cluster >= 0 && d.All.Verdicts[cluster].Tier == locality.TierOut:
		return describeReasons(d.All.Verdicts[cluster : cluster+1])
	case !d.Plan(false).Empty() || !d.Plan(true).Empty():
		return ""
	case d.All.Empty():
		return describeReasons(d.All.Verdicts)
	case d.Tunnelled() && !d.HasVirtualIP():
		return causeNoVirtualIP
	}
	return causeNoFamily
}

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

// whyNoRoute returns why a cluster that is in the plan has a route without any address. Only one through the tunnel can.
func whyNoRoute(d *answer.Decision, wantsOwnAddress bool) string {
	switch {
	case wantsOwnAddress:
		return causeSharedIP
	case !d.HasVirtualIP():
		return causeNoVirtualIP
	}
	return causeLoopback
}

// addExtendedErrors adds the cause of a failure, and why the reply is stale, if the client uses EDNS.
func (q *query) addExtendedErrors(m *dns.Msg) {
	stale := ""
	switch {
	case q.link.Stale() && q.link.ready():
		stale = dnscause.NoWatcher
	case q.stale:
		stale = "no heartbeat from the cluster"
	}
	hasCause := q.cause != "" && len(m.Answer) == 0
	needsErrors := hasCause || stale != ""
	if !needsErrors || q.req.IsEdns0() == nil {
		return
	}

	// Size, version and flags are filled in by CoreDNS from the request's.
	opt := &dns.OPT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeOPT}}
	if stale != "" {
		code := dns.ExtendedErrorCodeStaleAnswer
		if m.Rcode == dns.RcodeNameError {
			code = dns.ExtendedErrorCodeStaleNXDOMAINAnswer
		}
		opt.Option = append(opt.Option, &dns.EDNS0_EDE{InfoCode: code, ExtraText: stale})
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
	return dns.RcodeSuccess, nil // which tells CoreDNS that it is written
}
