package simfleet

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// shareDraws is how often a name is queried for its shares. Each cluster's is then right within one draw.
const shareDraws = 100

// requireShares compares each cluster's part of the connections with what the user has set, while some exports serve.
func (o *oracle) requireShares(n name, serving []*export) {
	want := o.wantShares(serving)
	listsAllMembers := n.isHeadless && strings.HasSuffix(n.text, ".clusterset.local.") // exempt: KEP-1645 asks for that
	if want == nil || listsAllMembers {
		return
	}

	got := map[int]float64{}
	for addr, part := range o.divide(n, dns.TypeA, shareDraws) {
		got[clusterOf(addr)] += part
	}
	for cluster := range o.clusters {
		require.InDelta(o.t, want[cluster], got[cluster], 2.0/shareDraws, "%s: got %v, want %v", n.text, got, want)
	}
}

// wantShares returns them by cluster, or nil if the user has set none.
func (o *oracle) wantShares(serving []*export) map[int]float64 {
	regions := map[string][]*export{}
	for _, e := range serving {
		region := o.clusters[e.cluster].Locality.Region
		regions[region] = append(regions[region], e)
	}

	weights := map[int]float64{}
	switch {
	case o.rule == "distribute":
		for region, percent := range map[string]float64{"near": 80, "far": 20} {
			for _, e := range regions[region] {
				weights[e.cluster] = percent / float64(len(regions[region]))
			}
		}
	case o.rule == "weight" && serving[0].cluster != localCluster:
		for _, e := range regions["near"] {
			weights[e.cluster] = float64(e.record.Weight)
		}
	default:
		return nil
	}

	var total float64
	for _, weight := range weights {
		total += weight
	}
	for cluster := range weights {
		weights[cluster] /= total
	}
	return weights
}

// requireAllShares judges the shares while nothing is broken.
func (o *oracle) requireAllShares() {
	for _, n := range o.names {
		o.requireShares(n, n.exports)
	}
}

// requireSharesOfSurvivors judges the shares once a lost cluster must have left.
func (o *oracle) requireSharesOfSurvivors() {
	for _, n := range o.names {
		survivors := slices.DeleteFunc(slices.Clone(n.exports), func(e *export) bool {
			return o.faults().breaks(e, e.addrs[0]) && o.deadline(e, e.addrs[0]) != never
		})
		if len(survivors) > 0 && len(survivors) < len(n.exports) {
			o.requireShares(n, survivors)
		}
	}
}
