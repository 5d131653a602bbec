package conform

import (
	"cmp"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// Reply holds the parts of a reply that the differential test compares.
type Reply struct {
	Rcode    int
	AA, TC   bool
	Answer   []string // owner, type and data of each record, sorted; owners in lower case
	SOA      bool     // in the authority section
	Question dns.Question
	msg      *dns.Msg
}

// ReadReply takes a reply apart. It keeps the question's letter case.
func ReadReply(m *dns.Msg) Reply {
	r := Reply{Rcode: m.Rcode, AA: m.Authoritative, TC: m.Truncated, msg: m}
	if len(m.Question) == 1 {
		r.Question = m.Question[0]
	}
	for _, rr := range m.Answer {
		h := rr.Header()
		r.Answer = append(r.Answer, strings.Join([]string{
			strings.ToLower(h.Name), dns.Type(h.Rrtype).String(), data(rr),
		}, " "))
	}
	slices.Sort(r.Answer)
	for _, rr := range m.Ns {
		r.SOA = r.SOA || rr.Header().Rrtype == dns.TypeSOA
	}
	return r
}

// data is a record without its header; names in it are in lower case, as Knot
// gives them the question's.
func data(rr dns.RR) string {
	text := strings.TrimPrefix(rr.String(), rr.Header().String())
	switch rr.(type) {
	case *dns.NS, *dns.SOA, *dns.SRV, *dns.PTR, *dns.SVCB, *dns.HTTPS:
		text = strings.ToLower(text)
	}
	return text
}

// Compared is one question and both servers' replies to it.
type Compared struct {
	Name        string // lower case
	Type        uint16
	UDP         bool
	Size        int // that the client takes over UDP
	Node        *Node
	Ours, Plain Reply
}

// Difference is an intended difference from the reference server. Explains reports whether it accounts for two
// replies that differ in the part.
type Difference struct {
	Name     string
	Explains func(part string, c *Compared) bool
}

// Parts of a reply that are compared.
const (
	partRcode    = "rcode"
	partAA       = "AA"
	partTC       = "TC"
	partAnswer   = "answer"
	partSOA      = "SOA"
	partQuestion = "question"
)

// Parts lists the parts that differ.
func (c *Compared) Parts() []string {
	var parts []string
	for _, p := range []struct {
		name string
		same bool
	}{
		{partRcode, c.Ours.Rcode == c.Plain.Rcode},
		{partAA, c.Ours.AA == c.Plain.AA},
		{partTC, c.Ours.TC == c.Plain.TC},
		{partAnswer, slices.Equal(c.Ours.Answer, c.Plain.Answer)},
		{partSOA, c.Ours.SOA == c.Plain.SOA},
		{partQuestion, c.Ours.Question == c.Plain.Question},
	} {
		if !p.same {
			parts = append(parts, p.name)
		}
	}
	return parts
}

// Differences are all intended differences.
var Differences = []Difference{
	{
		// A and AAAA answers have the addresses of one cluster or gateway, drawn by weight. The
		// plain zone has all of them.
		"weights",
		func(part string, c *Compared) bool {
			if c.Ours.TC || c.Node == nil || !c.oneOf(c.Node.Choices[c.Type]) {
				return false
			}
			// The addresses of all clusters may be too many where one's are not.
			return part == partAnswer || part == partTC
		},
	},
	{
		// SVCB and HTTPS records that share the first priority in the plain zone get consecutive ones, drawn by weight.
		"order of service bindings",
		func(part string, c *Compared) bool {
			isBinding := c.Type == dns.TypeSVCB || c.Type == dns.TypeHTTPS
			return part == partAnswer && isBinding && c.ranksFirstPriority()
		},
	},
	{
		// The text of _why and _clusters. The plain zone has one string instead.
		"for people",
		func(part string, c *Compared) bool {
			return part == partAnswer && c.Node != nil && c.Node.Explains && c.Type == dns.TypeTXT && c.only(dns.TypeTXT)
		},
	},
	{
		// That text may not fit the reply.
		"for people, more than fits",
		func(part string, c *Compared) bool {
			return part == partTC && c.Ours.TC && c.UDP && c.Node != nil && c.Node.Explains && c.Type == dns.TypeTXT
		},
	},
	{
		// One HINFO record (RFC 8482 section 4.2). Knot answers with one of the record sets.
		"ANY",
		func(part string, c *Compared) bool {
			return c.Type == dns.TypeANY && (part == partAnswer || part == partTC && c.Plain.TC) &&
				len(c.Ours.Answer) == 1 && c.Ours.Answer[0] == c.Name+` HINFO "RFC8482" ""`
		},
	},
	{
		// NODATA for a name that exists without records. A zone file can't express that, so it has an EUI48 record there,
		// which is never queried.
		"ANY without records",
		func(part string, c *Compared) bool {
			return c.Type == dns.TypeANY && (part == partAnswer || part == partSOA) && c.Ours.SOA && len(c.Ours.Answer) == 0 &&
				c.Node != nil && len(c.Node.Records) == 1 && c.Node.Records[0].Header().Rrtype == Empty
		},
	},
	{
		// The SOA record's serial is the time of the query.
		"serial",
		func(part string, c *Compared) bool {
			return part == partAnswer && c.Type == dns.TypeSOA && len(c.Ours.Answer) == 1 && len(c.Plain.Answer) == 1 &&
				withoutSerial(c.Ours.Answer[0]) == withoutSerial(c.Plain.Answer[0])
		},
	},
	{
		// Our truncated reply has the records that fit. Knot's has none.
		"some of what is truncated",
		func(part string, c *Compared) bool {
			return part == partAnswer && c.UDP && c.Ours.TC && c.Plain.TC && len(c.Plain.Answer) == 0 && c.someOf(c.Node)
		},
	},
}

// oneOf reports whether our answer is one of the alternatives.
func (c *Compared) oneOf(choices [][]string) bool {
	var got []string
	for _, rr := range c.Ours.msg.Answer {
		got = append(got, data(rr))
	}
	slices.Sort(got)
	return slices.ContainsFunc(choices, func(choice []string) bool { return slices.Equal(choice, got) })
}

// only reports whether our answer is not empty and has only records of one type.
func (c *Compared) only(rrtype uint16) bool {
	return len(c.Ours.Answer) > 0 && !slices.ContainsFunc(c.Ours.msg.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype != rrtype })
}

// someOf reports whether our answer is a subset of the name's records.
func (c *Compared) someOf(n *Node) bool {
	return n != nil && !slices.ContainsFunc(c.Ours.msg.Answer, func(rr dns.RR) bool {
		return !slices.ContainsFunc(n.Records, func(o dns.RR) bool { return dns.IsDuplicate(withPriority(rr, 1), withPriority(o, 1)) })
	})
}

// ranksFirstPriority reports whether our service bindings are the plain ones, with consecutive priorities for those
// that share the first.
func (c *Compared) ranksFirstPriority() bool {
	ours, plain := c.Ours.msg.Answer, c.Plain.msg.Answer
	if len(ours) == 0 || len(ours) != len(plain) {
		return false
	}
	first := binding(slices.MinFunc(plain, func(x, y dns.RR) int { return cmp.Compare(binding(x).Priority, binding(y).Priority) })).Priority
	later := slices.DeleteFunc(slices.Clone(plain), func(rr dns.RR) bool { return binding(rr).Priority == first })
	ranked := len(plain) - len(later)
	restored := &dns.Msg{}
	for i, rr := range ours {
		priority := binding(rr).Priority
		if i < ranked && priority != first+uint16(i) {
			return false
		}
		restored.Answer = append(restored.Answer, withPriority(rr, priority-uint16(min(i, ranked-1))))
	}
	return slices.Equal(ReadReply(restored).Answer, c.Plain.Answer)
}

// binding returns the data of an SVCB or HTTPS record, or nil.
func binding(rr dns.RR) *dns.SVCB {
	switch rr := rr.(type) {
	case *dns.SVCB:
		return rr
	case *dns.HTTPS:
		return &rr.SVCB
	}
	return nil
}

// withPriority returns a copy of a record, with the priority if it is a service binding.
func withPriority(rr dns.RR, priority uint16) dns.RR {
	rr = dns.Copy(rr)
	if b := binding(rr); b != nil {
		b.Priority = priority
	}
	return rr
}

func withoutSerial(soa string) string {
	fields := strings.Fields(soa)
	if len(fields) == 9 {
		fields[4] = ""
	}
	return strings.Join(fields, " ")
}
