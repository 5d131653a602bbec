package isthmus

import (
	"slices"

	"github.com/coredns/coredns/request"
	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery/answer"
)

const (
	// maxInlineRecords is the number of records up to which a reply takes one allocation. Most load balancers have one
	// to three addresses.
	maxInlineRecords = 4
	// maxRRSet limits the records of one answer. BIND accepts at most 100 of a type (max-records-per-type), and
	// returns SERVFAIL beyond that.
	maxRRSet = 100
	// maxAdditional limits the addresses in the additional section. Clients query for missing ones.
	maxAdditional = 512
)

// replyHead is the part of a reply before its records. Allocations dominate the cost of a query, so it shares one with
// the records. Records are built for each reply, because other plugins modify them; only the address bytes are shared.
type replyHead struct {
	msg      dns.Msg
	question [1]dns.Question
}

// reply is a reply in one piece. Its parameters are arrays.
type reply[RRs, Records any] struct {
	replyHead
	rrs     RRs
	records Records
}

// newReply allocates a reply with n answers and their records. m.Extra has capacity for n more, plus CoreDNS's OPT
// record.
func newReply[R any](q *query, n int) (*dns.Msg, []R) {
	var h *replyHead
	var rrs []dns.RR
	var records []R
	switch {
	case n == 1:
		r := &reply[[2]dns.RR, [1]R]{}
		h, rrs, records = &r.replyHead, r.rrs[:], r.records[:]
	case n == 2:
		r := &reply[[5]dns.RR, [2]R]{}
		h, rrs, records = &r.replyHead, r.rrs[:], r.records[:]
	case n <= maxInlineRecords:
		r := &reply[[2*maxInlineRecords + 1]dns.RR, [maxInlineRecords]R]{}
		h, rrs, records = &r.replyHead, r.rrs[:], r.records[:n]
	default:
		h, rrs, records = &replyHead{}, make([]dns.RR, 2*n+1), make([]R, n)
	}
	m := q.initReply(h)
	m.Answer, m.Extra = rrs[:n:n], rrs[n:n]
	return m, records
}

// initReply fills in what all replies have in common.
func (q *query) initReply(h *replyHead) *dns.Msg {
	m := &h.msg
	m.MsgHdr = dns.MsgHdr{
		Id:               q.req.Id,
		Response:         true,
		Opcode:           q.req.Opcode,
		Authoritative:    true,
		RecursionDesired: q.req.RecursionDesired,
		CheckingDisabled: q.req.CheckingDisabled,
		// Without it, nslookup and host go on to the next name server, which does not know the zone.
		RecursionAvailable: q.req.RecursionDesired,
	}
	h.question[0] = q.req.Question[0]
	m.Question = h.question[:]
	return m
}

func (q *query) header(rrtype uint16) dns.RR_Header {
	return dns.RR_Header{Name: q.owner(), Rrtype: rrtype, Class: dns.ClassINET, Ttl: q.ttl}
}

// addressReply answers A or AAAA with at least one address.
func (q *query) addressReply(ips rotation) *dns.Msg {
	if q.qtype == dns.TypeAAAA {
		m, records := newReply[dns.AAAA](q, ips.n)
		for i := range records {
			records[i] = dns.AAAA{Hdr: q.header(dns.TypeAAAA), AAAA: ips.at(i)}
			m.Answer[i] = &records[i]
		}
		return m
	}

	m, records := newReply[dns.A](q, ips.n)
	for i := range records {
		records[i] = dns.A{Hdr: q.header(dns.TypeA), A: ips.at(i)}
		m.Answer[i] = &records[i]
	}
	return m
}

// negativeReply returns NODATA or NXDOMAIN. The SOA record says how long it may be kept
// (RFC 2308 section 3).
func (q *query) negativeReply(res result) *dns.Msg {
	m, records := newReply[dns.SOA](q, 1)
	records[0] = q.soa(q.zone.origin)
	m.Answer[0] = &records[0]
	m.Answer, m.Ns = nil, m.Answer
	if res == resultNXDomain {
		m.Rcode = dns.RcodeNameError
	}
	return m
}

// recordReply answers with records that were made for this reply.
func (q *query) recordReply(rrs ...dns.RR) (*dns.Msg, result) {
	m := q.initReply(&replyHead{})
	m.Answer = rrs
	return m, resultAnswer
}

// serveANY answers ANY for a name that has records with the minimal response of RFC 8482 section 4.2.
func (q *query) serveANY() (*dns.Msg, result) {
	return q.recordReply(&dns.HINFO{Hdr: q.header(dns.TypeHINFO), Cpu: "RFC8482"})
}

// addAddresses adds a target's addresses to the additional section, all or none, because an RRset must be complete. a
// is a buffer for A records.
func (q *query) addAddresses(m *dns.Msg, a []dns.A, name string, r *answer.Route) {
	if len(m.Extra)+len(r.V4)+len(r.V6) > maxAdditional {
		return
	}
	header := dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: q.ttl}
	for _, ip := range r.V4 {
		a = append(a, dns.A{Hdr: header, A: ip})
		m.Extra = append(m.Extra, &a[len(a)-1])
	}
	header.Rrtype = dns.TypeAAAA
	for _, ip := range r.V6 {
		m.Extra = append(m.Extra, &dns.AAAA{Hdr: header, AAAA: ip})
	}
}

// trimAdditional drops the additional addresses if the reply exceeds the client's buffer. Otherwise CoreDNS would set
// TC, and the client would retry over TCP for records that it may not need (RFC 2181 section 9).
func trimAdditional(m *dns.Msg, w dns.ResponseWriter, r *dns.Msg) {
	if len(m.Extra) == 0 {
		return
	}
	size := 17 + len(m.Question[0].Name)
	if opt := r.IsEdns0(); opt != nil && m.IsEdns0() == nil {
		size += dns.Len(opt) // the reply gets it, with some of its options
	}
	for _, rrs := range [...][]dns.RR{m.Answer, m.Extra} {
		for _, rr := range rrs { // owner names compress to a two-byte pointer
			switch rr := rr.(type) {
			case *dns.A:
				size += 16
			case *dns.SRV:
				size += 19 + len(rr.Target)
			default:
				size += dns.Len(rr) - len(rr.Header().Name) + 1
			}
		}
	}
	if size > (&request.Request{W: w, Req: r}).Size() {
		m.Extra = slices.DeleteFunc(m.Extra, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeOPT })
	}
}
