package locality_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/locality"
)

func TestPriorityAndDelay(t *testing.T) {
	const west, near = "west us-west1/us-west1-a ", "\nnear us-west1/us-west1-a "
	const east, north = "\neast us-east1 ", "\nnorth europe-north1 "
	for name, tt := range map[string]struct {
		candidates string
		want       map[string]float64
	}{
		"before locality":           {west + "2/2 priority=1" + east + "2/2", map[string]float64{"east": 1}},
		"locality within a number":  {west + "2/2 priority=2" + near + "2/2 priority=1" + east + "2/2 priority=1", map[string]float64{"near": 1}},
		"the next number":           {west + "2/2 priority=9" + east + "0/2" + north + "1/1 priority=5", map[string]float64{"north": 1}},
		"no spill":                  {west + "1/10" + east + "10/10 priority=1", map[string]float64{"west": 1}},
		"a dead primary":            {west + "2/2 priority=1" + east + "2/2 down", map[string]float64{"west": 1}},
		"a drained primary":         {west + "2/2 priority=1" + east + "2/2 spare", map[string]float64{"west": 1}},
		"all are drained":           {west + "2/2 priority=1 spare" + east + "2/2 spare", map[string]float64{"east": 1}},
		"a watcher has started":     {west + "2/2 priority=1" + east + "2/2 unchecked", map[string]float64{"east": 1}},
		"its watchers are down":     {west + "2/2 priority=1" + east + "2/2 up silent", map[string]float64{"east": 1}},
		"a lost primary nearby":     {west + "1/1 priority=1" + near + "0/9" + east + "1/1 priority=1", map[string]float64{"west": 1}},
		"the delay is running":      {west + "0/1 holds" + east + "1/1", map[string]float64{"west": 1}},
		"a delay prevents a spill":  {west + "1/10 holds" + east + "10/10", map[string]float64{"west": 1}},
		"a drain ends the delay":    {west + "0/1 holds spare" + east + "1/1", map[string]float64{"east": 1}},
		"a dead cluster is not met": {west + "1/1 priority=1" + east + "0/1 holds down", map[string]float64{"west": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			candidates, got := readAll(t, tt.candidates), map[string]float64{}
			for i, v := range locality.Decide(viewer, locality.Policy{}, candidates).Verdicts {
				if v.In {
					got[candidates[i].Cluster] = v.Share
				}
			}
			require.Equal(t, tt.want, got)
		})
	}
}

// TestStandbysFollowTheirPriority: SRV records have Verdict.Priority, so a near standby must not come before the active cluster.
func TestStandbysFollowTheirPriority(t *testing.T) {
	verdicts := locality.Decide(viewer, locality.Policy{}, readAll(t, `
		east  us-east1            1/1 silent
		north europe-north1       1/1 priority=10
		west  us-west1/us-west1-a 1/1 priority=20
		near  us-west1/us-west1-a 1/1 priority=20 partly`)).Verdicts
	require.Less(t, verdicts[0].Priority, verdicts[1].Priority)
	require.Less(t, verdicts[1].Priority, verdicts[2].Priority)
	require.Equal(t, "a cluster with a lower priority number is available (isthmus.dev/priority: 20)", verdicts[2].Rule())
	require.Equal(t, locality.TierOwn, verdicts[2].Tier)
	require.Equal(t, locality.TierOut, verdicts[3].Tier)
}
