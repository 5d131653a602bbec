// Package answer decides which clusters a service's clients are routed to, and explains why. The DNS plugin and the
// watcher's API share it, so they agree whenever they have the same data. It handles no DNS messages and does no I/O:
// its data comes from a [Source].
//
// An export is a service in one cluster, and an entry of the table has all exports of one service. The viewer is the
// place where the clients are. A plan gives each cluster its share of the answers. Its verdict about a cluster is
// that it is selected (In), not eligible (TierOut), or else on standby. A parameter `cluster int` is an index into the
// entry's candidates.
//
// Start reading at [Decider.Decide] in decision.go:
//
//  1. state.go provides the routing policy and the health of all clusters.
//  2. Package route finds the path to each export. route.go turns it into addresses, and candidate.go into the input
//     of package locality.
//  3. Package locality makes the plan. plan.go and family.go adjust it if a cluster lacks an IP family, and port.go if
//     a port is down.
//
// Virtual IPs (virtual*.go) and the tunnel (tunnel*.go) are optional.
//
// The files explain*.go only describe decisions, for `_why` queries, `isthmus explain` and `isthmus status`. No
// decision depends on them.
package answer
