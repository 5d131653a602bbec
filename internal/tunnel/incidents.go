package tunnel

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/serving"
)

const (
	// incidentInterval is well below the shortest ejection with the default settings.
	incidentInterval = 2 * time.Second
	// incidentsKeptFor is how long the last report of a Pod counts. A busy Pod that misses one has not ended its moves.
	incidentsKeptFor = 15 * time.Second
)

// Incidents has a watcher's copy of the moves and blocked ports of all the local tunnel's Pods. The zero value has none.
type Incidents struct {
	moves   podRows[serving.Move]
	blocked podRows[serving.BlockedPort]
}

// Moves returns those of all Pods, so several can be alike. The result must not be modified.
func (i *Incidents) Moves() []serving.Move { return ptr.Deref(i.moves.all.Load(), nil) }

// BlockedPorts is like Moves.
func (i *Incidents) BlockedPorts() []serving.BlockedPort { return ptr.Deref(i.blocked.all.Load(), nil) }

// Follow keeps the copy up to date until ctx ends. own is the tunnel in this process, or nil. Pods of older releases report nothing.
func (i *Incidents) Follow(ctx context.Context, c ReportClient, pods func() []netip.AddrPort, own *Process) {
	for backoff.Sleep(ctx, incidentInterval) {
		listed := pods()
		moves, failed := gatherRows[serving.Move](ctx, c, listed, "/moves")
		responding := slices.DeleteFunc(listed, func(pod netip.AddrPort) bool { return failed[pod.String()] != nil })
		blocked, _ := gatherRows[serving.BlockedPort](ctx, c, responding, "/blocked-ports")
		if own != nil {
			moves[""] = own.Moves()
			blocked[""] = own.BlockedPorts()
		}

		i.moves.update(moves)
		i.blocked.update(blocked)
	}
}

// podRows has the latest rows of each Pod. One goroutine updates it.
type podRows[Row any] struct {
	byPod map[string]timedRows[Row]
	all   atomic.Pointer[[]Row]
}

type timedRows[Row any] struct {
	rows []Row
	at   time.Time
}

func (p *podRows[Row]) update(fetched map[string][]Row) {
	if p.byPod == nil {
		p.byPod = map[string]timedRows[Row]{}
	}
	for pod, rows := range fetched {
		p.byPod[pod] = timedRows[Row]{rows, time.Now()}
	}
	maps.DeleteFunc(p.byPod, func(_ string, t timedRows[Row]) bool { return time.Since(t.at) > incidentsKeptFor })

	var all []Row
	for _, pod := range slices.Sorted(maps.Keys(p.byPod)) {
		all = append(all, p.byPod[pod].rows...)
	}
	p.all.Store(&all)
}
