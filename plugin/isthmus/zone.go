package isthmus

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/discovery"
)

// zoneKind is whose rules the names of a zone follow.
type zoneKind uint8

const (
	zonePlain   zoneKind = iota // ours: svc.ns; see name.go
	zoneMCS                     // KEP-1645's: svc.ns.svc; see mcs.go
	zoneReverse                 // addresses under in-addr.arpa and ip6.arpa; see reverse.go
)

// zone is a domain that a stanza answers for.
type zone struct {
	kind    zoneKind
	origin  string // lower case, with the trailing dot, never the root
	server  string // ns.dns.origin, its name server
	mailbox string // hostmaster.origin, as CoreDNS's plugins have it
	// forward is the zone that the records of MCS and reverse zones may point to: the
	// stanza's first plain one, nil if there is none.
	forward *zone
}

func newZone(kind zoneKind, origin string, names *zone) *zone {
	z := &zone{kind: kind, origin: origin, forward: names, server: labelServer + "." + labelDNS + "." + origin, mailbox: "hostmaster." + origin}
	if kind == zoneReverse { // it has PTR records and nothing else
		z.server, z.mailbox = names.server, names.mailbox
	}
	return z
}

// isReverse reports whether a zone is below in-addr.arpa or ip6.arpa.
func isReverse(origin string) bool { return isSubdomain(arpa4, origin) || isSubdomain(arpa6, origin) }

// relative returns the name relative to the zone without the trailing dot, "" for the
// zone itself.
func (z *zone) relative(name string) string {
	if len(name) == len(z.origin) {
		return ""
	}
	return name[:len(name)-len(z.origin)-1]
}

// mayAlias reports whether a service may have an alias (lower case, no trailing dot, at or
// below the end of a name in the zone) here: not the zone's own names, and nothing so deep
// that the table doesn't know the domains above it.
func (z *zone) mayAlias(host string) bool {
	if len(host) <= len(z.origin) {
		return false
	}
	rest := host[:len(host)-len(z.origin)]
	return rest != labelVersion && rest != labelServer+"."+labelDNS && strings.Count(rest, ".") <= discovery.AliasParents
}

// zones are the zones of a stanza.
type zones []*zone

// match returns the longest zone that a name (lower case, fully qualified) is in, nil if
// it is in none.
func (zs zones) match(name string) *zone {
	var found *zone
	for _, z := range zs {
		if (found == nil || len(z.origin) > len(found.origin)) && isSubdomain(z.origin, name) {
			found = z
		}
	}
	return found
}

// parentSide returns the zone that has the DS record of a zone's own name: the one above,
// if it is among the zones as well (RFC 4035 section 3.1.4.1).
func (zs zones) parentSide(z *zone, name string) *zone {
	if name == z.origin {
		if parent := zs.match(name[strings.IndexByte(name, '.')+1:]); parent != nil {
			return parent
		}
	}
	return z
}

// hasZoneBelow reports whether a zone is at or below a name.
func (zs zones) hasZoneBelow(name string) bool {
	return slices.ContainsFunc(zs, func(z *zone) bool { return isSubdomain(name, z.origin) })
}

// isSubdomain is dns.IsSubDomain for two names that are in lower case already.
func isSubdomain(origin, name string) bool {
	if !strings.HasSuffix(name, origin) {
		return false
	}
	i := len(name) - len(origin)
	// The byte before may be a dot that is part of a label ("a\.global.").
	return i == 0 || name[i-1] == '.' && (strings.IndexByte(name, '\\') < 0 || dns.IsSubDomain(origin, name))
}
