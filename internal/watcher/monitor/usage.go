package monitor

import (
	"context"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

const (
	// maxAlwaysChecked is up to how many clusters behind relays are all checked. Beyond it, only those in use are, or the checks of
	// private clusters would grow with the square of their number.
	maxAlwaysChecked = 16
	// usageInterval is how often the tunnels are asked which clusters they use, and usedFor how long one then counts as used.
	usageInterval, usedFor = 10 * time.Second, 10 * time.Minute
)

// usage selects the clusters behind relays that are checked. It belongs to the goroutine of Monitor.Run.
type usage struct {
	paths   tunnel.Paths
	traffic func(context.Context) []tunnel.Traffic

	asked time.Time         // zero while all are checked
	calls map[string]uint64 // by cluster, as of then
	used  map[string]time.Time
}

// isDue reports whether filter should run again, although the targets are the same.
func (u *usage) isDue() bool { return !u.asked.IsZero() && time.Since(u.asked) >= usageInterval }

// filter removes the targets behind relays that are not in use, if there are many.
func (u *usage) filter(ctx context.Context, targets []probe.Target) []probe.Target {
	view, relayed := u.paths.View(), map[string]bool{}
	for _, t := range targets {
		if relays := view.Relays(t.Cluster); t.Tunnel && t.Cluster != u.paths.Cluster && len(relays) > 0 && relays[0] != t.Cluster {
			relayed[t.Cluster] = true
		}
	}
	if len(relayed) <= maxAlwaysChecked {
		u.asked = time.Time{}
		return targets
	}
	if time.Since(u.asked) >= usageInterval {
		u.update(ctx)
	}
	return slices.DeleteFunc(targets, func(t probe.Target) bool {
		return t.Tunnel && relayed[t.Cluster] && time.Since(u.used[t.Cluster]) > usedFor
	})
}

func (u *usage) update(ctx context.Context) {
	calls, used := map[string]uint64{}, map[string]time.Time{}
	for _, t := range u.traffic(ctx) {
		if t.From == u.paths.Cluster {
			if calls[t.To] += t.Calls; t.Open > 0 {
				used[t.To] = time.Now()
			}
		}
	}
	for cluster, n := range calls {
		if n != u.calls[cluster] {
			used[cluster] = time.Now()
		} else if used[cluster].IsZero() {
			used[cluster] = u.used[cluster]
		}
	}
	u.asked, u.calls, u.used = time.Now(), calls, used
}
