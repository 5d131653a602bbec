package answer

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/immutable"
)

// clusterHealth is the part of a cluster's health that decisions depend on. Latency bands have hysteresis, so that jitter does not move
// clients.
type clusterHealth struct {
	states    map[discovery.GatewayAddress]discovery.GatewayState // that it is made from
	addresses map[discovery.GatewayAddress]addressHealth
	verdict   *pathhealth.Verdict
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

// healthOf returns the health of all checked clusters.
func healthOf(gateways *discovery.GatewayStates, before map[string]clusterHealth) map[string]clusterHealth {
	if gateways == nil {
		return nil
	}

	all := make(map[string]clusterHealth, len(before))
	for cluster, states := range gateways.Clusters {
		all[cluster] = before[cluster].next(states)
	}
	for cluster, verdict := range gateways.Verdicts {
		health := all[cluster]
		health.verdict = verdict
		all[cluster] = health
	}
	return all
}

// next returns the health of the addresses after a change of their states.
func (h clusterHealth) next(states map[discovery.GatewayAddress]discovery.GatewayState) clusterHealth {
	if immutable.IsSame(states, h.states) { // as for all clusters but the one that has changed
		h.verdict = nil
		return h
	}

	next := clusterHealth{states: states, addresses: make(map[discovery.GatewayAddress]addressHealth, len(states))}
	for at, state := range states {
		if state.Known {
			next.addresses[at] = addressHealth{up: state.Up, band: locality.NextBand(h.addresses[at].band, state.RTT)}
		}
		if state.RTT > 0 && (next.nearest == 0 || state.RTT < next.nearest) {
			next.nearest = state.RTT
		}
	}
	next.nearestBand = locality.NextBand(h.nearestBand, next.nearest)
	return next
}
