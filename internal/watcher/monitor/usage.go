package monitor

import (
	"context"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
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
	traffic func(context.Context) []report.Traffic

	layout  uint64   // of the table
	relayed []string // as of then

	asked time.Time         // when the tunnels were
	calls map[string]uint64 // by cluster, as of then
	used  map[string]time.Time
}

// findIdle returns the clusters behind relays whose tunnels are not in use, if there are many.
func (u *usage) findIdle(ctx context.Context) map[string]bool {
	if layout := u.paths.Table.Layout(); layout != u.layout {
		u.layout = layout
		u.relayed = u.findRelayed()
	}
	if len(u.relayed) <= maxAlwaysChecked {
		return nil
	}
	if time.Since(u.asked) >= usageInterval {
		u.update(ctx)
	}

	idle := map[string]bool{}
	for _, cluster := range u.relayed {
		idle[cluster] = time.Since(u.used[cluster]) > usedFor
	}
	return idle
}

// findRelayed returns the remote clusters that serve something through a tunnel behind a relay.
func (u *usage) findRelayed() (all []string) {
	view := u.paths.View()
	isServed := func(s discovery.Shape) bool { return s.Ready && s.Service.Tunnel }
	for _, c := range *u.paths.Table.Records() {
		relays := view.Relays(c.Name)
		isRelayed := c.Name != u.paths.Cluster && len(relays) > 0 && relays[0] != c.Name
		if isRelayed && slices.ContainsFunc(u.paths.Table.Shapes(c.Name), isServed) {
			all = append(all, c.Name)
		}
	}
	return all
}

func (u *usage) update(ctx context.Context) {
	calls, used := map[string]uint64{}, map[string]time.Time{}
	for _, t := range u.traffic(ctx) {
		if t.From == u.paths.Cluster {
			calls[t.To] += t.Calls
			if t.Open > 0 {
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
	u.asked = time.Now()
	u.calls = calls
	u.used = used
}
