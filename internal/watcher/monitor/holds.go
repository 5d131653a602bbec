package monitor

import (
	"maps"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/immutable"
	"github.com/isthmus-dns/isthmus/internal/routing/hold"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// holds runs package hold on the prober's results. Agents get a failure and its hold in one message, so they never act on
// the failure alone. Only the goroutine of Monitor.Run uses it.
type holds struct {
	keeper  hold.Keeper
	table   *discovery.Table
	replica Replica

	singleWriters route.SingleWriters
	failing       map[string]clusterResults  // the input of the last full update
	held          map[string]map[string]bool // by cluster
}

// clusterResults are those of a cluster in which anything is down. The prober keeps both pointers while nothing changes.
type clusterResults struct {
	states  map[discovery.GatewayAddress]discovery.GatewayState
	verdict *pathhealth.ClusterVerdict
}

// isSame ignores round-trip times.
func (r clusterResults) isSame(o clusterResults) bool {
	isEquallyUp := func(a, b discovery.GatewayState) bool { return a.Up == b.Up }
	return r.verdict == o.verdict && (immutable.IsSame(r.states, o.states) || maps.EqualFunc(r.states, o.states, isEquallyUp))
}

// isAnyOpen reports whether an export is held. Its proof may come from checks that change no state.
func (h *holds) isAnyOpen() bool { return len(h.held) > 0 }

// addTo returns the states of a snapshot, with the held services in its verdicts.
func (h *holds) addTo(snapshot *probe.Snapshot, now time.Time) *discovery.GatewayStates {
	states := snapshot.States()
	viewer := h.replica.View()
	if viewer == nil {
		return states
	}

	failing := map[string]clusterResults{}
	for cluster, verdict := range states.Verdicts {
		if _, coverage := snapshot.Verdict(cluster); coverage.Down > 0 || verdict.IsAnyDown() {
			failing[cluster] = clusterResults{states.Clusters[cluster], verdict}
		}
	}

	switch {
	case !maps.EqualFunc(failing, h.failing, clusterResults.isSame):
		h.failing = failing
		h.singleWriters.Update(h.table)
		services := h.singleWriters.ExportedBy(func(cluster string) bool { return failing[cluster].verdict != nil })
		h.keeper.Update(h.viewOf(viewer, states), h.table, services, now)
	case h.isAnyOpen():
		h.keeper.Retry(h.viewOf(viewer, states), h.table, now)
	default:
		return states
	}

	h.held = h.keeper.Held()
	for cluster, services := range h.held {
		withHolds := *states.Verdicts[cluster]
		withHolds.Held = services
		states.Verdicts[cluster] = &withHolds
	}
	return states
}

// viewOf returns what the agents would make of some states.
func (h *holds) viewOf(viewer *discovery.Viewer, states *discovery.GatewayStates) *route.View {
	withVirtualIPs := *states
	if sent := h.replica.Gateways(); sent != nil {
		withVirtualIPs.Virtual, withVirtualIPs.Ports = sent.Virtual, sent.Ports
	}
	return route.New(viewer, *h.table.Records(), route.Live{Cluster: viewer.Cluster, Table: h.table, Gateways: &withVirtualIPs})
}
