package answer

import (
	"maps"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/pkg/immutable"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// Decisions compare bands, which are ranges of round-trip times. Bands have hysteresis, so that jitter neither moves
// clients nor invalidates cached decisions.

// clusterLatency has the bands of one cluster's addresses.
type clusterLatency struct {
	states map[discovery.GatewayAddress]discovery.GatewayState // the results of the checks, as received
	bands  map[discovery.GatewayAddress]locality.Band

	// nearest is the lowest round-trip time of all addresses.
	nearest     time.Duration
	nearestBand locality.Band
}

// latenciesOf returns the bands of all checked clusters. before is its previous result, which the hysteresis needs.
func latenciesOf(gateways *discovery.GatewayStates, before map[string]clusterLatency) map[string]clusterLatency {
	all := make(map[string]clusterLatency, len(before))
	for cluster, states := range gateways.All() {
		all[cluster] = before[cluster].withStates(states)
	}
	return all
}

// withStates returns the bands after new results of the checks.
func (l clusterLatency) withStates(states map[discovery.GatewayAddress]discovery.GatewayState) clusterLatency {
	if immutable.IsSame(states, l.states) { // as for all clusters but the one that has changed
		return l
	}

	next := clusterLatency{states: states, bands: make(map[discovery.GatewayAddress]locality.Band, len(states))}
	for addr, state := range states {
		next.bands[addr] = locality.NextBand(l.bands[addr], state.RTT)
		isNearest := next.nearest == 0 || state.RTT < next.nearest
		if state.RTT > 0 && isNearest {
			next.nearest = state.RTT
		}
	}
	next.nearestBand = locality.NextBand(l.nearestBand, next.nearest)
	return next
}

// differsOnlyByJitter reports whether the same addresses are up in both results, and in the same bands.
func (l clusterLatency) differsOnlyByJitter(other clusterLatency) bool {
	hasSameResult := func(a, b discovery.GatewayState) bool { return a.Known == b.Known && a.Up == b.Up }
	areSameUp := immutable.IsSame(l.states, other.states) || maps.EqualFunc(l.states, other.states, hasSameResult)
	return areSameUp && immutable.Equal(l.bands, other.bands) && l.nearestBand == other.nearestBand
}

// measure returns the lowest round-trip time and band among the hops of a route that were measured.
func (l clusterLatency) measure(r *route.Route, service *discovery.Service) (lowestRTT time.Duration, lowestBand locality.Band) {
	for _, hop := range r.Hops {
		if hop.RTT == 0 {
			continue // not measured
		}
		if lowestRTT == 0 || hop.RTT < lowestRTT {
			lowestRTT = hop.RTT
		}

		// A band cannot be computed from the time alone, because it also depends on the previous band.
		band := l.bands[hop.Measured]
		if lowestBand == locality.NoBand || band < lowestBand {
			lowestBand = band
		}
	}

	// A cluster may have too many addresses to measure them all. The others count as being as near as its nearest.
	isExternal := service.Kind == discovery.KindExternal
	if lowestRTT == 0 && r.Health.Evidence == pathhealth.ByPath && !isExternal {
		return l.nearest, l.nearestBand
	}
	return lowestRTT, lowestBand
}
