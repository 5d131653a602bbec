package authority

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"

	"github.com/miekg/dns"
)

// This file answers the usual query, for the addresses of a host, without decoding it into a dns.Msg. That saves a third of the CPU
// time. FuzzAnswerPacket checks that the response is the same.

const (
	headerSize = 12
	maxName    = 253
	// The flags of a header's third and fourth byte (RFC 1035 section 4.1.1), and of an OPT record's TTL.
	flagResponse, flagAuthoritative, flagTruncated, flagRecursionDesired = 0x80, 0x04, 0x02, 0x01
	flagCheckingDisabled                                                 = 0x10
	flagDNSSECOK                                                         = 0x80
	// optSize is the length of an OPT record without options.
	optSize = 11
)

// question is a query that AnswerPacket can answer.
type question struct {
	name  []byte // in lower case, without a final dot
	end   int    // of the question section
	qtype uint16
	opt   []byte // nil without EDNS
}

// AnswerPacket appends the response to a UDP query to out. It returns nil if the query needs Answer. It does not allocate.
func (a *Authority) AnswerPacket(out, query []byte, from netip.Addr) ([]byte, Result) {
	var buffer [maxName + 1]byte
	q, ok := parseQuestion(query, buffer[:0])
	state := a.config.State()
	if !ok || state == nil {
		return nil, 0
	}
	host := state.Hosts[string(q.name)]
	if host == nil {
		return nil, 0
	}
	var z *zone
	for _, candidate := range a.zonesOf(state).all {
		if candidate.Zone == host.Zone && candidate.isWhole && !candidate.static.Overrides(candidate.Name, host.Backends[0].Name) {
			z = candidate
		}
	}
	addresses, _ := host.Pick(state.Places.Find(from.Unmap(), "", ""), q.qtype == dns.TypeAAAA, rand.Uint64())
	if z == nil || len(addresses) == 0 {
		return nil, 0
	}
	result, flags := Answered, flagResponse|flagAuthoritative|query[2]&flagRecursionDesired
	if !a.limiter.allow(from, state.Settings.ResponsesPerSecond()) {
		result, addresses = Limited, nil
		flags |= flagTruncated
	}
	out = append(out, query[0], query[1], flags, query[3]&flagCheckingDisabled, 0, 1, 0, byte(len(addresses)), 0, 0, 0, query[11])
	out = append(out, query[headerSize:q.end]...)
	for _, address := range addresses {
		out = appendAddress(out, q.qtype, z.Seconds(), address)
	}
	if q.opt != nil {
		out = append(out, 0, 0, byte(dns.TypeOPT), UDPSize>>8, UDPSize&0xff, 0, 0, q.opt[7]&flagDNSSECOK, 0, 0, 0)
	}
	return out, result
}

func appendAddress(out []byte, qtype uint16, ttl uint32, address netip.Addr) []byte {
	out = append(out, 0xc0, headerSize, 0, byte(qtype), 0, dns.ClassINET) // the name points to the question's
	out = binary.BigEndian.AppendUint32(out, ttl)
	bytes := address.As16()
	data := bytes[16-address.BitLen()/8:]
	return append(append(out, 0, byte(len(data))), data...)
}

// parseQuestion reads a query for A or AAAA, with at most an OPT record of version 0. It appends the name to buffer.
func parseQuestion(query, buffer []byte) (q question, ok bool) {
	if len(query) <= headerSize || query[2]&^flagRecursionDesired != 0 || [7]byte(query[4:]) != [7]byte{1: 1} || query[11] > 1 {
		return q, false
	}
	rest := query[headerSize:]
	for rest[0] != 0 {
		size := int(rest[0])
		if size > 63 || len(rest) < size+2 || len(buffer)+size > maxName {
			return q, false
		}
		for _, c := range rest[1 : 1+size] {
			if c >= 'A' && c <= 'Z' {
				c += 'a' - 'A'
			} else if c == '.' {
				return q, false
			}
			buffer = append(buffer, c)
		}
		buffer = append(buffer, '.')
		rest = rest[1+size:]
	}
	if len(buffer) == 0 || len(rest) < 5 || binary.BigEndian.Uint16(rest[3:]) != dns.ClassINET {
		return q, false
	}
	q = question{name: buffer[:len(buffer)-1], qtype: binary.BigEndian.Uint16(rest[1:]), end: len(query) - len(rest) + 5}
	rest = rest[5:]
	isAddress := q.qtype == dns.TypeA || q.qtype == dns.TypeAAAA
	if query[11] == 0 {
		return q, isAddress && len(rest) == 0
	}
	q.opt = rest
	return q, isAddress && isPlainOPT(rest)
}

// isPlainOPT reports whether data is one OPT record of version 0. Its options, such as cookies and the client's subnet, are ignored.
func isPlainOPT(data []byte) bool {
	if len(data) < optSize || [3]byte(data) != [3]byte{2: byte(dns.TypeOPT)} || data[6] != 0 {
		return false
	}
	return int(binary.BigEndian.Uint16(data[9:])) == len(data)-optSize
}
