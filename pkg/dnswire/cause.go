package dnswire

import (
	"slices"

	"github.com/miekg/dns"
)

// This file reads the Extended DNS Errors (RFC 8914) by which agents explain their replies. It sends no query.

// CauseNoWatcher marks each reply of an agent that serves its last known table. Keep the text: other versions send and match it.
const CauseNoWatcher = "no watcher connected"

// CauseLoopback says why a client on another machine gets no address for a cluster behind the tunnel, and LoopbackRemedy
// what to do about that.
const (
	CauseLoopback  = "only clients on the tunnel's machine can use its virtual IP"
	LoopbackRemedy = "run the client there, or export the service through a gateway"
)

// QueryWithCause returns a query with EDNS, without which a reply has no such errors.
func QueryWithCause(name string, qtype uint16) *dns.Msg {
	return new(dns.Msg).SetQuestion(dns.CanonicalName(name), qtype).SetEdns0(1232, false)
}

// CauseOf returns the texts of a reply's errors.
func CauseOf(reply *dns.Msg) (texts []string) {
	opt := reply.IsEdns0()
	if opt == nil {
		return nil
	}
	for _, option := range opt.Option {
		if e, ok := option.(*dns.EDNS0_EDE); ok {
			texts = append(texts, e.ExtraText)
		}
	}
	return texts
}

// IsStale reports whether a reply comes from an agent without a watcher.
func IsStale(reply *dns.Msg) bool { return slices.Contains(CauseOf(reply), CauseNoWatcher) }
