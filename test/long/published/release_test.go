//go:build linux

package published

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestPreviousReleasePublishes fails a host over between this version and the previous release, in both roles.
func TestPreviousReleasePublishes(t *testing.T) {
	fullLength(t)
	t.Parallel()
	for _, role := range []string{"primary", "standby"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			w := newWeb(t, redirecting)
			older, current := w.west, w.east
			if role == "standby" {
				older, current = current, older
			}
			older.binary = cluster.Previous(t).Binary()
			w.start()
			older.awaitNoProblem()
			before := older.versionOf(current)

			w.assertFailover("the primary's ingress stops", w.west.nginx.Kill, w.west, w.east)
			w.west.nginx.Start()
			w.assertStay(w.east, 20*time.Second)
			w.assertFailover("the standby's ingress stops", w.east.nginx.Kill, w.east, w.west)
			w.east.nginx.Start()
			assert.Greater(t, older.versionOf(current), before, "no report has arrived, and nothing else has changed in %s", current.name)

			// The older cluster must also load the state that it has saved with such a report.
			older.nameServer.Stop()
			older.watcher.Stop()
			older.watcher.Start()
			older.nameServer.Start()
			for from, to := range map[*site]*site{older: current, current: older} {
				from.publish(from.name + "." + zone)
				w.awaitAnswer(to.nameServerIP, from.name+"."+zone, from.ingressIP)
				from.reaches(to)
			}

			older.awaitNoProblem()
			current.awaitNoProblem()
			assert.NotContains(t, older.watcher.Log(), `"level":"ERROR"`)
			assert.NotContains(t, older.nameServer.Log(), "[ERROR]")
		})
	}
}

// versionOf returns the sequence number of a remote cluster's records.
func (s *site) versionOf(remote *site) uint64 {
	for _, c := range s.status(s.t).Clusters {
		if c.Name == remote.name {
			return c.Seq
		}
	}
	require.FailNow(s.t, s.name+" does not know "+remote.name)
	return 0
}

func (s *site) awaitNoProblem() {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		require.Empty(c, s.status(c).Problems)
	}, patience, time.Second, "status in %s", s.name)
}

// TestWithoutPublish checks that a cluster which lists no zone opens no port for published hosts, and checks none of them.
func TestWithoutPublish(t *testing.T) {
	fullLength(t)
	t.Parallel()
	in := newInternet(t)
	in.publish(manyHosts()...)
	in.west.publishes, in.east.publishes = false, false
	in.west.startWatcher()
	in.east.startWatcher()
	in.west.reaches(in.east)
	in.east.reaches(in.west)
	time.Sleep(30 * time.Second)

	require.Equal(t, []string{"tcp:53", "tcp:7946", "tcp:7947", "tcp:8081", "udp:53"}, in.west.listeners())
	require.Zero(t, in.west.requests.Load(), "health checks of the ingress")
}

// listeners returns the protocols and ports of the cluster's sockets.
func (s *site) listeners() []string {
	var all []string
	for line := range strings.Lines(s.shell("ss -Hlntu")) {
		fields := strings.Fields(line)
		all = append(all, fields[0]+fields[4][strings.LastIndexByte(fields[4], ':'):])
	}
	slices.Sort(all)
	require.Contains(s.t, all, "tcp:7946")
	return all
}
