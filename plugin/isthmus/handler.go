package isthmus

import (
	"context"
	"strings"

	"github.com/coredns/coredns/plugin"
	"github.com/coredns/coredns/plugin/pkg/fall"
	"github.com/coredns/coredns/plugin/ready"
	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
)

const pluginName = "isthmus"

// Isthmus is one stanza of a Corefile.
type Isthmus struct {
	// Next is the plugin for other names.
	Next plugin.Handler

	zones    zones
	ttl      uint32 // seconds; of all records, and of NODATA and NXDOMAIN
	fall     fall.F
	link     *sharedLink
	decider  *answer.Decider // for the clients of this stanza
	metrics  *metrics
	random   func() uint64 // uniform; safe for concurrent use
	server   answer.Route  // to ns.dns.ZONE; set before the first query
	metadata bool          // the metadata plugin is enabled; set before the first query

	packetResponder // appendResponse, for `isthmus dns`
}

func newIsthmus(s *stanza, link *sharedLink, m *metrics, random func() uint64) *Isthmus {
	p := &Isthmus{zones: s.zones, ttl: s.ttl, fall: s.fall, link: link, decider: link.decider.At(s.locality), metrics: m, random: random}
	p.packetResponder = p.appendResponse
	return p
}

var (
	_ plugin.Handler  = (*Isthmus)(nil)
	_ ready.Readiness = (*Isthmus)(nil)
)

// Name implements plugin.Handler.
func (*Isthmus) Name() string { return pluginName }

// Ready implements ready.Readiness. It reports whether a table is loaded, even a stale or incomplete one: local names
// must not depend on a remote cluster, which may be gone permanently.
func (p *Isthmus) Ready() bool { return p.link.ready() }

// CacheBypassZones implements cache.ZoneBypasser. The cache plugin in the same server block must skip these zones,
// because it would give all clients the same cluster.
func (p *Isthmus) CacheBypassZones() (origins []string) {
	for _, z := range p.zones {
		origins = append(origins, z.origin)
	}
	return origins
}

// Answers reports whether a name (lower case, fully qualified) resolves from the table alone within microseconds, so
// that it can be served inline. In a large table, reverse and gateway names take 100 ms, and names with an underscore
// or in MCS zones several milliseconds.
func (p *Isthmus) Answers(name string) bool {
	z := p.zones.match(name)
	return z != nil && z.kind == zonePlain && !strings.Contains(name, "_") && !strings.Contains(name, "."+labelGateway+".") && !p.fall.Through(name)
}

// ServeDNS implements plugin.Handler. Errors and refusals are left to CoreDNS
// to write, as its plugins do.
func (p *Isthmus) ServeDNS(ctx context.Context, w dns.ResponseWriter, r *dns.Msg) (int, error) {
	if len(r.Question) != 1 || len(r.Extra) > 1 && hasMultipleOPT(r) { // RFC 9619, RFC 6891 section 6.1.1
		p.metrics.requests[resultFormErr].Inc()
		return dns.RcodeFormatError, nil
	}
	lower := strings.ToLower(r.Question[0].Name) // allocates only if it changes something
	z := p.zones.match(lower)
	if z == nil {
		return plugin.NextOrFailure(p.Name(), p.Next, ctx, w, r)
	}
	if r.Question[0].Qtype == dns.TypeDS {
		z = p.zones.parentSide(z, lower)
	}
	if r.Opcode != dns.OpcodeQuery { // CoreDNS lets NOTIFY through, but no server is our primary
		p.metrics.requests[resultRefused].Inc()
		return dns.RcodeNotImplemented, nil
	}
	q := query{Isthmus: p, from: clientOf(w.RemoteAddr()), req: r, zone: z, name: lower, qtype: r.Question[0].Qtype}
	m, res := q.resolve()
	if res == resultNXDomain && strings.HasPrefix(lower, labelWhy+".") {
		m, res = q.serveWhyOfParent()
	}
	if res == resultNXDomain && p.zones.hasZoneBelow(lower) {
		res = resultNoData // an empty non-terminal, whatever kinds the two zones are
	}
	if res == resultNXDomain && !p.link.Table().Complete() {
		res = q.fail(resultServFail, causeIncomplete) // a cluster that is still missing may have it
	}
	// The next plugin may know a reverse name, such as that of a local Pod, even if the table is incomplete.
	if (res == resultNXDomain || res == resultServFail && z.kind == zoneReverse) && p.fall.Through(lower) {
		res = resultFallthrough
	}
	p.metrics.requests[res].Inc()
	if p.metadata {
		q.setMetadata(ctx, res)
	}
	switch res {
	case resultFallthrough:
		return plugin.NextOrFailure(p.Name(), p.Next, ctx, w, r)
	case resultServFail:
		return q.writeFailure(w)
	case resultRefused:
		return dns.RcodeRefused, nil
	case resultNoData, resultNXDomain:
		m = q.negativeReply(res)
	}
	q.addExtendedErrors(m)
	trimAdditional(m, w, r)
	_ = w.WriteMsg(m) // it fails if the client is gone
	return m.Rcode, nil
}

// hasMultipleOPT reports whether there is more than one OPT record.
func hasMultipleOPT(r *dns.Msg) bool {
	n := 0
	for _, rr := range r.Extra {
		if rr.Header().Rrtype == dns.TypeOPT {
			n++
		}
	}
	return n > 1
}
