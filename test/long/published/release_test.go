//go:build linux

package published

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestOlderClusterRelaysHosts has a hub of an older release. The host records of west and east have no other path.
func TestOlderClusterRelaysHosts(t *testing.T) {
	t.Parallel()
	for _, baseline := range []string{cluster.Format3, cluster.Format4} {
		t.Run(baseline, func(t *testing.T) { relayHosts(t, cluster.Baseline(t, baseline)) })
	}
}

func relayHosts(t *testing.T, older cluster.Release) {
	t.Parallel()
	const onlyInEast = "blog." + zone
	in := newInternet(t)
	west, east, hub := in.west, in.east, in.addSite("hub", "198.18.0", 3)
	hub.binary = older.Binary()
	hub.publishes = false
	hub.settings = "relay: true"
	west.seed, east.seed = "", hub.ip
	west.settings = fmt.Sprintf("via: [hub=%s:7443]", hub.ip)
	in.drop("forward", "iifname != hub oifname != hub th dport != {80, 443} th sport != {80, 443}") // only health checks pass
	in.publish(shop)
	east.publish(onlyInEast)

	hub.startWatcher()
	in.start(shop)
	in.awaitAnswer(west.nameServerIP, onlyInEast, east.ingressIP)
	for _, s := range []*site{west, east} {
		s.reaches(hub)
		hub.reaches(s)
	}

	// The hub must also load the state that it has saved with those records, and pass on later changes.
	hub.watcher.Stop()
	hub.watcher.Start()
	for _, s := range []*site{west, east} {
		s.reaches(hub)
		hub.reaches(s)
	}
	west.publish("new." + zone)
	in.awaitAnswer(east.nameServerIP, "new."+zone, west.ingressIP)
	west.setReady(false)
	in.awaitAnswer(east.nameServerIP, shop, east.ingressIP)
	require.NotContains(t, hub.watcher.Log(), `"level":"ERROR"`)
}

// TestPreviousReleasePublishes has a cluster that does not know the reports in which the other one tells what it sees of its ingress.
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
			older.binary = cluster.Baseline(t, cluster.Previous).Binary()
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

// TestWithoutPublish compares a cluster that lists no zone with one whose release cannot publish.
func TestWithoutPublish(t *testing.T) {
	fullLength(t)
	t.Parallel()
	in := newInternet(t)
	current, older := in.west, in.east
	older.binary = cluster.Baseline(t, cluster.Format4).Binary()
	in.publish(manyHosts()...)
	for _, s := range []*site{current, older} {
		s.publishes = false
		s.startWatcher()
	}
	current.reaches(older)
	older.reaches(current)
	time.Sleep(30 * time.Second)

	require.Equal(t, older.listeners(), current.listeners())
	require.Zero(t, current.requests.Load(), "health checks of the ingress")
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
