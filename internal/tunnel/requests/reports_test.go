package requests_test

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/status/impact"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestLostLinkIsReportedButEjectsNothing: as for connections, it says nothing about the servers.
func TestLostLinkIsReportedButEjectsNothing(t *testing.T) {
	t.Parallel()
	s := newWebShop(t, func(cluster string, w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(w, cluster) })
	s.route(`{name: toEast, route: [{destination: {host: east.web.shop.global}, weight: 1}, {destination: {host: north.web.shop.global}, weight: 0}]}`)
	c := s.client(apiPod, s.virtual, false)
	require.Equal(t, "east", c.post("/", ""))
	s.clusters["east"].Stop()
	require.GreaterOrEqual(t, c.count(20, "/")["north"], 19)

	wait.For(t, func(try wait.Try) {
		status, err := s.api.Status(s.t.Context())
		require.NoError(try, err)
		require.Len(try, status.FailedOver, 1)
		require.Equal(try, []impact.Obstacle{{Cluster: "east", Reason: serving.Disconnected}}, status.FailedOver[0].Obstacles)
	})
	calls, err := s.api.Calls(t.Context())
	require.NoError(t, err)
	require.False(t, slices.ContainsFunc(calls.Calls, func(c report.Traffic) bool { return c.Ejections > 0 }), "%+v", calls.Calls)
}
