package gossip

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var someAddr = netip.MustParseAddrPort("10.0.0.1:1")

func TestRosterIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	synctest.Test(t, func(t *testing.T) {
		r := newRoster("w0.self")
		for i := range MaxMembers {
			name := fmt.Sprintf("w.c%d", i)
			require.True(t, r.admit(name))
			r.join(name, someAddr)
		}
		require.False(t, r.admit("one.more"))
		require.True(t, r.admit("w.c0"), "it is a member already")
		r.leave("w.c0")
		require.False(t, r.admit("one.more"), "memberlist still remembers the one that left")
		require.True(t, r.admit("w.c0"), "it may come back")
		time.Sleep(deadRetention)
		require.True(t, r.admit("one.more"))
		for i := range MaxMembers {
			r.leave(fmt.Sprintf("w.c%d", i))
		}
		r.join("late.c", someAddr)
		r.leave("late.c")
		require.Len(t, r.lost, MaxMembers)
		require.Contains(t, r.lost, "late.c")
		require.Len(t, r.sampleLost(3), 3)
	})
}

// TestRosterLimitPerCluster: a cluster that invents members neither
// crowds out others nor is remembered for ever.
func TestRosterLimitPerCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoster("w0.self")
		invent := func(n int) (in int) {
			for i := range n {
				if name := fmt.Sprintf("w%d-%d.evil", time.Now().Unix(), i); r.admit(name) {
					r.join(name, someAddr)
					in++
				}
			}
			return in
		}
		require.Equal(t, maxPerCluster, invent(1000))
		require.True(t, r.admit("w0.other"))
		for name := range r.live {
			r.leave(name)
		}
		time.Sleep(deadRetention / 2)
		require.Zero(t, invent(1000), "memberlist still remembers the dead")
		time.Sleep(deadRetention)
		require.Equal(t, maxPerCluster, invent(1000), "they don't count for ever")
		for name := range r.live {
			r.leave(name)
		}
		require.Len(t, r.lost, maxPerCluster)
		time.Sleep(lostRetention + time.Minute)
		require.Empty(t, r.sampleLost(1000))
		require.Empty(t, r.lost)
	})
}

// TestRosterAdmitsRealMembersDespiteFakes: anyone may claim members of any
// cluster. Who speaks to us with that cluster's certificate is let in.
func TestRosterAdmitsRealMembersDespiteFakes(t *testing.T) {
	r := newRoster("w0.self")
	for i := range maxPerCluster {
		r.join(fmt.Sprintf("fake%d.honest", i), someAddr)
	}
	require.False(t, r.admit("w0.honest"))
	r.markSeen("w0.honest")
	require.True(t, r.admit("w0.honest"))
}

func TestLostMembersOfManyClustersFirst(t *testing.T) {
	r := newRoster("w0.self")
	for c := range 4 {
		for w := range 3 {
			name := fmt.Sprintf("w%d.c%d", w, c)
			r.join(name, someAddr)
			r.leave(name)
		}
	}
	clusters := map[string]bool{}
	for _, p := range r.sampleLost(4) {
		clusters[ClusterOf(p.Name)] = true
	}
	require.Len(t, clusters, 4)
	require.Len(t, r.sampleLost(100), 12)
}

func TestRosterKeepsActiveMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoster("w0.self")
		r.join("w0.c", someAddr)
		r.markSeen("w0.c")
		r.leave("w0.c")
		require.Empty(t, r.members())
		require.False(t, r.markSeen("w0.c"), "that was its farewell")
		time.Sleep(leaveGrace)
		require.True(t, r.markSeen("w0.c"))
		require.False(t, r.markSeen("w0.c"), "it is back already")
		require.Len(t, r.members(), 1)
		require.Equal(t, "w0.c", r.sampleLost(1)[0].Name, "it is joined again")
		time.Sleep(sendingWindow)
		r.sampleLost(1)
		require.Empty(t, r.members(), "it fell silent")
	})
}

// TestRosterKeepsRealMembersDespiteFakes: a hostile cluster calls a member dead, and
// then as many fake members of the same cluster as are let in.
func TestRosterKeepsRealMembersDespiteFakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoster("w0.self")
		r.join("w0.honest", someAddr)
		r.markSeen("w0.honest")
		r.leave("w0.honest")
		for i := range 100 {
			time.Sleep(time.Millisecond)
			if name := fmt.Sprintf("fake%d.honest", i); r.admit(name) {
				r.join(name, someAddr)
				r.leave(name)
			}
		}
		time.Sleep(leaveGrace)
		require.True(t, r.markSeen("w0.honest"))
		require.Len(t, r.members(), 1)
	})
}

// TestRosterSkipsReplacedMembers: behind one address, new watchers have
// taken the place of those that are lost.
func TestRosterSkipsReplacedMembers(t *testing.T) {
	r := newRoster("w0.self")
	for name, addr := range map[string]string{"old0.east": "10.0.0.1:1", "old1.east": "10.0.0.1:1", "old0.west": "10.0.0.2:1"} {
		r.join(name, netip.MustParseAddrPort(addr))
		r.leave(name)
	}
	require.Len(t, r.sampleLost(10), 3)
	r.join("new0.east", someAddr)
	require.Equal(t, []Peer{{Name: "old0.west", Addr: "10.0.0.2:1"}}, r.sampleLost(10))
}
