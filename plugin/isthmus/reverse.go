package isthmus

import (
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"
)

// A reverse zone maps the addresses of services, members and gateways back to their names. This file parses and answers
// its queries, and reverse_build.go collects the names.

// The reverse DNS domains (RFC 1035 section 3.5, RFC 3596 section 2.5).
const (
	arpa4 = "in-addr.arpa."
	arpa6 = "ip6.arpa."
)

// maxPTR limits the records of one address: a few clusters may share a load balancer, and any cluster can claim any
// address.
const maxPTR = 16

// isReverse reports whether a zone is below in-addr.arpa or ip6.arpa.
func isReverse(origin string) bool { return isSubdomain(arpa4, origin) || isSubdomain(arpa6, origin) }

// isReverseLookup reports whether the query is for serveReverse. At the apex of a reverse zone only PTR is, because the
// apex has SOA and NS records like any other.
func (q *query) isReverseLookup(relative string) bool {
	if q.zone.kind != zoneReverse {
		return false
	}
	return relative != "" || q.qtype == dns.TypePTR
}

// serveReverse answers a name in a reverse zone.
func (q *query) serveReverse() (*dns.Msg, result) {
	prefix := parseReverse(q.name)

	// The list is sorted by address, with local names first. It starts at the prefix, but continues beyond it.
	names := q.link.reverseIndex().namesFrom(prefix)
	switch {
	case !prefix.IsValid() || len(names) == 0 || !prefix.Contains(names[0].addr):
		return nil, resultNXDomain
	case !prefix.IsSingleIP():
		return nil, resultNoData // an empty non-terminal above a known address
	case q.qtype == dns.TypeANY:
		return q.serveANY()
	case q.qtype != dns.TypePTR:
		return nil, resultNoData
	}

	var rrs []dns.RR
	for _, n := range names {
		// A remote cluster can claim any address, so the name of a local service or member hides all other kinds.
		isHiddenByLocal := names[0].rank == rankLocal && n.rank != rankLocal
		if n.addr != prefix.Addr() || isHiddenByLocal || len(rrs) == maxPTR {
			break
		}
		if target := n.name + "." + q.zone.targetZone.origin; len(target) <= maxNameLength {
			rrs = append(rrs, &dns.PTR{Hdr: q.header(dns.TypePTR), Ptr: target})
		}
	}

	if len(rrs) == 0 {
		return nil, resultNoData
	}
	return q.recordReply(rrs...)
}

// reverseFormat is how an IP family spells its addresses as names.
type reverseFormat struct {
	domain    string
	addrBytes int
	labelBase int
	labelBits int
}

var (
	reverse4 = reverseFormat{domain: arpa4, addrBytes: net.IPv4len, labelBase: 10, labelBits: 8}
	reverse6 = reverseFormat{domain: arpa6, addrBytes: net.IPv6len, labelBase: 16, labelBits: 4}
)

// parseReverse returns the address or network of a reverse name (lower case, fully qualified): 2.0.192.in-addr.arpa. is
// 192.0.2.0/24. The prefix is invalid if the name is malformed or not canonical, as with leading zeros.
func parseReverse(name string) netip.Prefix {
	format := reverse4
	if isSubdomain(arpa6, name) {
		format = reverse6
	}
	if !isSubdomain(format.domain, name) || name[0] == '.' {
		return netip.Prefix{}
	}

	var addr [net.IPv6len]byte
	bits := 0
	labels := strings.TrimSuffix(strings.TrimSuffix(name, format.domain), ".")
	for labels != "" {
		var label string
		labels, label = cutLastLabel(labels)
		value, err := strconv.ParseUint(label, format.labelBase, format.labelBits)
		isTooLong := bits == 8*format.addrBytes
		if err != nil || isTooLong || label != strconv.FormatUint(value, format.labelBase) {
			return netip.Prefix{}
		}

		// An IPv4 label fills a byte. IPv6 labels fill first its high nibble, then its low one.
		byteIndex := bits / 8
		freeBits := 8 - bits%8
		addr[byteIndex] |= byte(value) << (freeBits - format.labelBits)
		bits += format.labelBits
	}

	ip, _ := netip.AddrFromSlice(addr[:format.addrBytes])
	return netip.PrefixFrom(ip, bits)
}
