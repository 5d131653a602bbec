package watcher

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/config"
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

// TestDrainHidesEndpointsFromOldClusters: clusters of the first release see no endpoints of drained services, if another cluster serves them.
func TestDrainHidesEndpointsFromOldClusters(t *testing.T) {
	w := &Watcher{config: &config.Config{Cluster: "east"}, table: discovery.NewTable()}
	viewer := &discovery.Viewer{Cluster: "east"}
	w.decider = answer.New(answer.Source{
		Table: w.table, Viewer: func() *discovery.Viewer { return viewer }, Gateways: func() *discovery.GatewayStates { return nil },
	}, slog.New(slog.DiscardHandler))
	publish := func(c discovery.Cluster, services ...*discovery.Service) {
		w.table.Apply(c.Name, discovery.Update{Whole: true, Cluster: &c, Services: services}, discovery.Version{Epoch: 1})
	}
	service := func(name string, ready uint32, drained bool) *discovery.Service {
		return &discovery.Service{Namespace: "shop", Name: name, Kind: discovery.KindClusterIP, Counts: []discovery.ZoneCount{{Ready: ready, Total: 1}}, Drained: drained}
	}
	own := func(drained bool) {
		publish(discovery.Cluster{Name: "east", Features: discovery.Features(), Drained: drained},
			service("both", 1, false), service("only", 1, false), service("asleep", 1, false), service("own", 1, true))
	}
	gateways := []discovery.Gateway{{Kind: discovery.GatewayStatic, Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}}}
	west := discovery.Cluster{
		Name: "west", Features: discovery.Features(), GatewaySets: []discovery.GatewaySet{{Name: discovery.DefaultGatewaySet, Gateways: gateways}},
	}
	others := []*discovery.Service{service("both", 1, false), service("asleep", 0, false), service("own", 1, false)}
	own(true)
	publish(west, others...)
	require.Empty(t, w.servicesToHide(), "all clusters know what drained means")
	west.Features = nil
	publish(west, others...)
	require.ElementsMatch(t, []discovery.Key{"both.shop", "own.shop"}, w.servicesToHide())
	own(false)
	require.Equal(t, []discovery.Key{"own.shop"}, w.servicesToHide())
	west.Drained = true
	publish(west, others...)
	require.Empty(t, w.servicesToHide(), "then west does not want the clients either")
	west.Drained, west.GatewaySets = false, nil
	publish(west, others...)
	require.Empty(t, w.servicesToHide(), "clients cannot reach west")
}
