package tunnel

import (
	"log/slog"
	"sync"
	"time"
)

// gapShownFor is how long an IdentityGap is reported after its last connection. It spans the retries of most clients.
const gapShownFor = time.Minute

// IdentityGap says that clients of a cluster have lately waited for their identity, or were refused for lack of one.
type IdentityGap struct {
	Cluster string `json:"cluster"` // of the clients
	Cause   string `json:"cause"`   // as in access.Client.Unidentified
	Refused bool   `json:"refused,omitempty"`
	Service string `json:"service"` // of the last connection
	// Starting is NAMESPACE/NAME of the starting Pod that has caused the last wait, if any. Only the clients' cluster knows it.
	Starting string `json:"starting,omitempty"`
}

// identityGaps logs and keeps the recent gaps. Its keys are bounded, because only member clusters get a verdict.
type identityGaps struct {
	log *slog.Logger // deduplicates

	mu     sync.Mutex
	latest map[IdentityGap]timedGap // by cluster, cause and Refused
}

type timedGap struct {
	IdentityGap
	at time.Time
}

func (g *identityGaps) add(gap IdentityGap) {
	attrs := []any{"clientCluster", gap.Cluster, "service", gap.Service, "cause", gap.Cause}
	if gap.Starting != "" {
		attrs = append(attrs, "startingPod", gap.Starting)
	}
	if gap.Refused {
		g.log.Warn("client refused for lack of an identity: see `isthmus status`", attrs...)
	} else {
		g.log.Info("client waited for its identity: see `isthmus status`", attrs...)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.latest[IdentityGap{Cluster: gap.Cluster, Cause: gap.Cause, Refused: gap.Refused}] = timedGap{gap, time.Now()}
}

func (g *identityGaps) recent() []IdentityGap {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := []IdentityGap{}
	for _, gap := range g.latest {
		if time.Since(gap.at) < gapShownFor {
			all = append(all, gap.IdentityGap)
		}
	}
	return all
}

// IdentityGaps returns the gaps of the last minute, in no order.
func (p *Process) IdentityGaps() []IdentityGap { return p.recorder.gaps.recent() }
