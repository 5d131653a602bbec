// Package isthmus is the CoreDNS plugin that resolves the services of a clusterset (svc.ns.global) to addresses that
// the client can reach.
//
// This package is the intended Go API of Isthmus. Importing it registers the plugin, so one line
// in CoreDNS's plugin.cfg builds it in:
//
//	isthmus:github.com/isthmus-dns/isthmus/plugin/isthmus
//
// The module's other exported names stay compatible, but are not designed as a library.
//
// A query takes this path:
//
//	ServeDNS ─▶ zone ─▶ parseName ─▶ Table.Lookup ─▶ Decider.Decide ─▶ reply
//	(handler)   (zone)    (name)      (discovery)    (discovery/answer)  (query, srv, mcs, scope, reverse, why)
//
// In `isthmus dns`, most queries for A and AAAA arrive at appendResponse (packet) instead. It makes the same choice, and writes the
// response without a dns.Msg.
//
// parse reads a Corefile stanza and setup installs it. The stanza's link streams the service table from the local
// watchers; links are shared between stanzas and survive a reload. Package discovery/answer makes and caches the
// routing decisions. This package maps query names to services, and decisions to records.
//
// It uses neither gossip nor the Kubernetes API, and never logs per query.
package isthmus
