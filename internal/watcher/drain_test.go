package watcher

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestDrain: clients in another cluster are sent elsewhere while a cluster is drained, or stay if there is nothing else. A
// restart of its watcher changes nothing.
func TestDrain(t *testing.T) {
	t.Parallel()
	const config = "gateways: [{addresses: [192.0.2.%d], check: {type: none}}]\n"
	west, east, north := live(t, "west", ""), live(t, "east", fmt.Sprintf(config, 1)), live(t, "north", fmt.Sprintf(config, 2))
	for i, r := range []*running{east, north} {
		r.write(r.base + fmt.Sprintf(config, i+1) + r.gossiping(west.gossip))
		r.manifest("db.yaml", database("5432", "", "10.244.0.9"))
	}
	dns := resolve(t, west)
	dns.until("east=50 north=50")
	for _, step := range []struct {
		of      *running
		drained bool
		want    string
	}{
		{east, true, "north=100"},
		{east, true, "north=100"},
		{north, true, "east=50 north=50"},
		{east, false, "east=100"},
		{north, false, "east=50 north=50"},
		{east, true, "north=100"},
	} {
		began := time.Now()
		require.NoError(t, Drain(t.Context(), step.of.config, kube.DrainState{Drained: step.drained}))
		dns.until(step.want)
		require.NotEmpty(t, dns.address("db.vms.global."))
		t.Logf("after %s", time.Since(began))
	}
	east.stop()
	before := west.table.Clusters()[0].Version
	dns.take()
	east.start()
	west.until("the new watcher has published", func(try wait.Try) {
		require.True(try, before.Less(west.table.Clusters()[0].Version))
	})
	dns.until("north=100")
	require.Equal(t, []string{"north=100"}, dns.take())
	require.True(t, west.knows("east").Drained)
}
