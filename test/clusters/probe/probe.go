// Package probe defines the output of the probe Pods that the tests read: one line of JSON for each [Run].
// It also has the rates that the tests and their Pods must agree on.
package probe

import "time"

// Run is a sequence of identical answers to one query. A run via [Until] marks that all queries sent before To have been reported.
type Run struct {
	Via    string    `json:"via"`    // [Resolver], [Agent], [Call] or [Until]
	Name   string    `json:"name"`   // fully qualified, or a URL
	Answer string    `json:"answer"` // addresses in order, [NoData], another rcode, or a text that starts with [Lost]; for a URL, the responding cluster
	From   time.Time `json:"from"`   // when the first of them was sent
	To     time.Time `json:"to"`     // and the last
	First  time.Time `json:"first"`  // when the first answer arrived
	Count  int       `json:"count"`
	Slow   int       `json:"slow,omitempty"` // of them came after more than a second
}

// Requests per second.
const (
	ClientRate    = 10 // of `pod clients`, for each URL and kind of connection
	SmallCapacity = 40 // of `pod faulty` in the mode small
)

// Values of [Run.Via].
const (
	Resolver = "resolver" // the Pod's name server
	Agent    = "agent"    // the node's agent
	Call     = "call"     // the server at a URL
	Until    = "until"    // a marker, not a query
)

// Answers that are not addresses.
const (
	NoData   = "NODATA"
	NXDomain = "NXDOMAIN"
	// Lost is the prefix of results that leave a client without an answer: no response in two attempts of five seconds,
	// SERVFAIL or REFUSED.
	Lost = "lost"
)
