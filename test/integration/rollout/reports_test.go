//go:build linux

package rollout

import (
	"net/http"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// restrictReports restarts the watchers with the default of security.restrictReports. It then restores their files, as a rollback does.
func (s *site) restrictReports(binary string) {
	s.configure("security: {restrictWatcherReports: false}\n")
	for i := range replicas {
		s.run(trust.Watcher, i, binary)
	}
	s.awaitReports(http.StatusForbidden, "with security.restrictReports")
	s.configure(openReports)
}

// awaitReports waits until every watcher has the connections of all tunnel Pods, and other clients get a status from these.
func (s *site) awaitReports(othersGet int, when string) {
	s.t.Helper()
	wait.For(s.t, func(try wait.Try) {
		for i := range replicas {
			response, err := http.Get("http://" + s.addr(trust.Tunnel, i) + ":8080/calls")
			require.NoError(try, err)
			_ = response.Body.Close()
			require.Equal(try, othersGet, response.StatusCode)
		}
		for i := range replicas {
			watcher, err := api.NewClient(s.addr(trust.Watcher, i) + ":8080")
			require.NoError(try, err)
			calls, err := watcher.Calls(s.t.Context())
			require.NoError(try, err)
			require.Empty(try, calls.Unasked)
			require.NotEmpty(try, calls.Calls)
		}
	}, "reports of %s, %s", s.name, when)
}
