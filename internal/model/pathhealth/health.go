package pathhealth

import "time"

// Evidence is the kind of evidence that decides about an export.
type Evidence uint8

// The kinds, from the weakest to the best.
const (
	NoEvidence Evidence = iota
	ByHeartbeats
	ByEndpoints // a sample of the cluster's, with its gossip address
	ByPath
	ByCheck
)

// String is the evidence's name in the API.
func (e Evidence) String() string {
	return [...]string{ByHeartbeats: "heartbeats", ByEndpoints: "endpoints", ByPath: "path", ByCheck: "check"}[e]
}

// Failure says what the evidence has shown about an export that is down.
func (e Evidence) Failure() string {
	return [...]string{
		ByHeartbeats: "no heartbeat, and no check gets a reply",
		ByEndpoints:  "endpoints and gossip address stopped replying",
		ByPath:       "gateways of its kind stopped replying",
		ByCheck:      "servers fail their health check",
	}[e]
}

// Health is what a verdict means for one export. The zero value adds nothing to the states of its gateways.
type Health struct {
	Evidence Evidence
	// IsDown takes the export out, whatever the states of its gateways are.
	IsDown bool
	// KeepsTier reports that missing heartbeats do not demote the export.
	KeepsTier bool
}

// Coverage says what the running checks of a cluster would notice, and how soon. Only the watcher has it.
type Coverage struct {
	// Witnessed has for whom each path would be down if all its gateways stopped replying.
	Witnessed map[Path]Scope
	// SlowestNotice is how long it takes to notice one dead gateway, if that exceeds what the settings promise.
	SlowestNotice time.Duration
	// Omitted counts the ports that are never checked, because the watcher cannot keep track of so many.
	Omitted int
	// Down counts the ports that are down, so that reports need not read all of them.
	Down int
}
