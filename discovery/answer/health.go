package answer

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/immutable"
)

// clusterHealth is the part of a cluster's health checks that decisions depend on. Decisions compare bands, which are
// ranges of round-trip times. Bands have hysteresis, so that jitter does not move clients.
type clusterHealth struct {
	states    map[discovery.GatewayAddress]discovery.GatewayState // the results of the checks, as received
	addresses map[discovery.GatewayAddress]addressHealth
	verdict   *pathhealth.ClusterVerdict // the watcher's conclusion about the whole cluster; may be nil
	// nearest is the lowest round-trip time of all addresses.
	nearest     time.Duration
	nearestBand locality.Band
}

type addressHealth struct {
	up   bool
	band locality.Band
}

// equal reports whether both lead to the same decisions.
func (h clusterHealth) equal(o clusterHealth) bool {
	return h.nearestBand == o.nearestBand && h.verdict.Equal(o.verdict) && immutable.Equal(h.addresses, o.addresses)
}

// healthOf returns the health of all checked clusters. before is its previous result, which the hysteresis needs.
func healthOf(gateways *discovery.GatewayStates, before map[string]clusterHealth) map[string]clusterHealth {
	if gateways == nil {
		return nil
	}

	all := make(map[string]clusterHealth, len(before))
	for cluster, states := range gateways.Clusters {
		all[cluster] = before[cluster].withStates(states)
	}
	for cluster, verdict := range gateways.Verdicts {
		health := all[cluster]
		health.verdict = verdict
		all[cluster] = health
	}
	return all
}

// withStates returns the health after new results of the checks. It has no verdict yet.
func (h clusterHealth) withStates(states map[discovery.GatewayAddress]discovery.GatewayState) clusterHealth {
	if immutable.IsSame(states, h.states) { // as for all clusters but the one that has changed
		h.verdict = nil
		return h
	}

	next := clusterHealth{states: states, addresses: make(map[discovery.GatewayAddress]addressHealth, len(states))}
	for addr, state := range states {
		if state.Known {
			next.addresses[addr] = addressHealth{up: state.Up, band: locality.NextBand(h.addresses[addr].band, state.RTT)}
		}
		isNearest := next.nearest == 0 || state.RTT < next.nearest
		if state.RTT > 0 && isNearest {
			next.nearest = state.RTT
		}
	}
	next.nearestBand = locality.NextBand(h.nearestBand, next.nearest)
	return next
}
