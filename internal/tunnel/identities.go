package tunnel

import (
	"log/slog"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// gapShownFor is how long an IdentityGap is reported after its last connection. It spans the retries of most clients.
const gapShownFor = time.Minute

// identityGaps logs and keeps the recent gaps. Its keys are bounded, because only member clusters get a verdict.
type identityGaps struct {
	log *slog.Logger // deduplicates

	mu     sync.Mutex
	latest map[report.IdentityGap]timedGap // by cluster, cause and Refused
}

type timedGap struct {
	report.IdentityGap
	at time.Time
}

func (g *identityGaps) add(gap report.IdentityGap) {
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
	g.latest[report.IdentityGap{Cluster: gap.Cluster, Cause: gap.Cause, Refused: gap.Refused}] = timedGap{gap, time.Now()}
}

func (g *identityGaps) recent() []report.IdentityGap {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := []report.IdentityGap{}
	for _, gap := range g.latest {
		if time.Since(gap.at) < gapShownFor {
			all = append(all, gap.IdentityGap)
		}
	}
	return all
}

// IdentityGaps returns the gaps of the last minute, in no order.
func (p *Process) IdentityGaps() []report.IdentityGap { return p.recorder.gaps.recent() }
