package isthmus

import (
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
)

// nameKind classifies a name below a zone by its form alone.
type nameKind uint8

const (
	nameUnknown      nameKind = iota // no known form: can only be an alias, unless it is below a service
	nameApex                         // the zone itself
	nameNamespace                    // ns
	nameService                      // svc.ns and cluster.svc.ns
	namePort                         // _http._tcp.svc.ns, and without a port _tcp.svc.ns, an empty non-terminal
	nameHost                         // host.cluster.svc.ns
	nameScope                        // us-west1-a.pin._zone.svc.ns
	nameScopeParent                  // pin._zone.svc.ns and _zone.svc.ns, empty non-terminals
	nameWhy                          // _why.svc.ns
	nameClusters                     // _clusters
	nameVersion                      // dns-version, which may be a namespace too
	nameServerParent                 // dns, an empty non-terminal which may be a namespace too
	nameServer                       // ns.dns
)

// Labels that have a meaning of their own. Those without an underscore are the
// Kubernetes DNS specification's. The scopes are CoreDNS's ("Zonal Names" in the README
// of its kubernetes plugin), which has _zone only.
const (
	labelWhy      = "_why"
	labelClusters = "_clusters"
	labelVersion  = "dns-version"
	labelDNS      = "dns"
	labelServer   = "ns"
	labelGateway  = "gateway"
	labelZone     = "_zone"
	labelRegion   = "_region"
	labelPin      = "pin"    // only what is there
	labelPrefer   = "prefer" // what is there, all if nothing is
	protoHTTPS    = "https"
)

// name is a parsed query name. Its strings are lower-case substrings of it; those that do not apply to its kind are
// empty.
type name struct {
	kind           nameKind
	region, prefer bool          // of nameScope
	key            discovery.Key // svc.ns
	namespace      string
	cluster        string // of a name in one cluster
	host           string // of nameScope the zone or region
	port, proto    string // without the underscore
}

// parseName takes apart a name relative to its zone: lower case, no trailing dot, "" for
// the zone itself. It looks at the form only. The table has valid labels only, so a label
// that is not valid ("*", an escaped dot) finds nothing there.
func parseName(rest string) name {
	if rest == "" {
		return name{kind: nameApex}
	}
	if rest[0] == '.' { // an empty label; the wire has none
		return name{}
	}
	// Labels are taken from the right, where names share them.
	head, last := cutLast(rest)
	if head == "" {
		return parseSingle(last)
	}
	head, svc := cutLast(head)
	n := name{kind: nameService, namespace: last, key: discovery.Key(rest[len(rest)-len(svc)-1-len(last):])}
	if head == "" {
		if n.key == labelServer+"."+labelDNS {
			n.kind = nameServer
		}
		return n
	}
	if head == labelWhy {
		n.kind = nameWhy
		return n
	}
	before, third := cutLast(head)
	if strings.HasPrefix(third, "_") {
		return n.parsePrefix(head)
	}
	n.cluster = third
	if before == "" {
		return n
	}
	host, fourth := cutLast(before)
	switch {
	case strings.HasPrefix(fourth, "_"):
		return n.parsePrefix(before)
	case host == "":
		n.kind, n.host = nameHost, fourth
	default:
		return n.unknown()
	}
	return n
}

func parseSingle(label string) name {
	switch label {
	case labelClusters:
		return name{kind: nameClusters}
	case labelVersion:
		return name{kind: nameVersion, namespace: label}
	case labelDNS:
		return name{kind: nameServerParent, namespace: label}
	}
	return name{kind: nameNamespace, namespace: label}
}

// parsePrefix reads the labels before a service: a port and its protocol, or a scope.
func (n name) parsePrefix(labels string) name {
	before, last := cutLast(labels)
	switch {
	case last == labelZone || last == labelRegion:
		n.region = last == labelRegion
		if before == "" {
			n.kind = nameScopeParent
			return n
		}
		value, directive := cutLast(before)
		if directive != labelPin && directive != labelPrefer || endsEscaped(value) {
			return n.unknown()
		}
		if strings.HasPrefix(value, labelWhy+".") { // see serveWhyOfParent
			return n.unknown()
		}
		n.kind, n.host, n.prefer = nameScope, value, directive == labelPrefer
		if value == "" {
			n.kind = nameScopeParent
		}
		return n
	case !isProto(last), before != "" && (len(before) < 2 || before[0] != '_' || strings.IndexByte(before, '.') >= 0):
		return n.unknown()
	}
	n.kind, n.proto, n.port = namePort, last[1:], strings.TrimPrefix(before, "_")
	return n
}

// unknown returns a name of unknown form below a service. It keeps the key, so that no alias can claim a name below a
// service.
func (n name) unknown() name { return name{namespace: n.namespace, key: n.key} }

// cutLast splits off the last label.
func cutLast(s string) (head, last string) {
	i := strings.LastIndexByte(s, '.')
	return s[:max(i, 0)], s[i+1:]
}

// endsEscaped reports whether the dot after s is part of a label, as in "a\.pin". The
// value of a scope may be anything; elsewhere no label in the table has a backslash.
func endsEscaped(s string) bool {
	return (len(s)-len(strings.TrimRight(s, `\`)))%2 == 1
}

// parseAlias splits a prefix that a service's alias may have (_why, a port, a scope) from
// the host name. Both are without a trailing dot.
func parseAlias(full string) (n name, host string) {
	// No label of a host name begins with an underscore, so the last that does ends the
	// prefix.
	last := strings.LastIndex(full, "._") + 1 // 0 if there is none but the first
	if full == "" || full[last] != '_' {
		return name{kind: nameService}, full
	}
	end := strings.IndexByte(full[last:], '.')
	if end < 0 {
		end = len(full) - last
	}
	prefix, host := full[:last+end], strings.TrimPrefix(full[last+end:], ".")
	if prefix == labelWhy {
		return name{kind: nameWhy}, host
	}
	return name{}.parsePrefix(prefix), host
}

// isProto reports whether a label is a transport protocol's, or _https, before which
// stands a port's number (RFC 9460 section 9.1).
func isProto(label string) bool {
	return label == "_tcp" || label == "_udp" || label == "_sctp" || label == "_"+protoHTTPS
}
