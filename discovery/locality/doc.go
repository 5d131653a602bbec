// Package locality implements locality-aware load balancing: it divides a service's DNS answers among its clusters.
//
// The input is a viewer (the clients' location), its routing policy, and the candidates (the clusters that export the
// service). The output is a [Plan], which has a verdict for each candidate and picks one cluster per answer. The
// package is pure: no I/O, goroutines, clock or random numbers. It knows neither DNS nor the table. docs/routing-reference.md
// explains the rules.
//
// Start reading at [Decide] in decision.go. Its input:
//
//	rules.go, validate.go  `routing` as written in watcher.yaml
//	policy.go, pattern.go  the rules that apply to one service
//	candidate.go           the state of one cluster
//
// Its steps:
//
//	tiers.go, band.go      how near a cluster is, by locality or by latency
//	eligibility.go         which clusters may get answers, by their health and their owner's priorities
//	shares.go, spill.go    each tier's share of the answers
//	distribute.go          the shares under a distribute rule
//	verdict.go             the result for each cluster
//
// The use of its result:
//
//	pick.go, affinity.go   one cluster for one answer
//	reason.go, text.go     explanations for _why queries, `isthmus explain` and metrics
package locality
