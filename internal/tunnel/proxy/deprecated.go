package proxy

import (
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
)

// This file has the methods that gossip/tunnel has released, and that nothing here uses.

// Avoids reports whether a cluster should be tried last, because it is ejected for a port or its links are down.
//
// Deprecated: Use Observe, which also says why.
func (t *Tunnel) Avoids(to Target, cluster string, peers func() []Peer) bool {
	if addrs := peers(); len(addrs) > 0 && t.isDirect(addrs[0]) {
		peers = nil
	}
	return t.Observe(to, cluster, outlier.Scope{}, peers) != serving.None
}

// Verdict is what a request has shown about its cluster.
type Verdict int

// The verdicts.
const (
	NoVerdict Verdict = iota
	Succeeded
	Failed
	NotConnected
)

// BeginRequest tells the outlier detection that a request tries a cluster. Call end once.
//
// Deprecated: Use BeginAttempt, which can blame less than the whole cluster.
func (t *Tunnel) BeginRequest(to Target, cluster string) (end func(Verdict)) {
	a := t.BeginAttempt(to, cluster, outlier.Scope{})
	outcomes := map[Verdict]outlier.Outcome{Succeeded: outlier.Succeeded, Failed: outlier.Failed, NotConnected: outlier.Refused}
	return func(v Verdict) { a.End(outcomes[v]) }
}
