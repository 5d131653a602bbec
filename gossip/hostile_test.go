package gossip

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// accusation has the fields of memberlist's suspect and dead messages.
type accusation struct {
	Incarnation uint32
	Node        string
	From        string
}

// hostileMember is an authenticated watcher of a cluster that says what it likes.
func (n *network) hostileMember() *port { return n.listen("w0.evil", "10.6.6.6:7946") }

func (p *port) sendRaw(t *testing.T, to *node, msgs ...[]byte) {
	t.Helper()
	for len(msgs) > 0 {
		n := min(len(msgs), 200)
		b := msgs[0]
		if n > 1 {
			b = compound(msgs[:n]...)
		}
		_, err := p.WritePacket(b, Peer{Addr: to.cfg.Advertise})
		require.NoError(t, err)
		msgs = msgs[n:]
	}
}

// TestRateLimitPerCluster: what a cluster says too much is dropped, under whatever
// names it comes, and others are heard.
func TestRateLimitPerCluster(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		nodes := clusters(t, net, 2)
		defer func() { stopAll(nodes) }()
		time.Sleep(settle)
		members := []*port{net.hostileMember(), net.listen("w1.evil", "10.6.6.7:7946")}
		dropped := func(n *node) float64 { return value(t, n.metrics.dropped.WithLabelValues(dropRate)) }
		for kind, burst := range map[byte]int{typePing: 50, typeAck: 500, typeSuspect: 200, typeAlive: 2000} {
			before := dropped(nodes[0])
			flood := slices.Repeat([][]byte{{kind, 0x80}}, burst+100)
			members[0].sendRaw(t, nodes[0], flood[:len(flood)/2]...)
			members[1].sendRaw(t, nodes[0], flood[len(flood)/2:]...)
			time.Sleep(time.Millisecond)
			require.GreaterOrEqual(t, dropped(nodes[0]), before+90, kind)
		}
		require.NoError(t, nodes[1].Send("w0.c1", []byte("honest")))
		time.Sleep(time.Millisecond)
		require.Contains(t, nodes[0].got(), "honest")
		require.Zero(t, dropped(nodes[1]))
	})
}

// TestHostileClusterCannotPartitionPool: declaring all members dead with the highest incarnation does not stop others
// from exchanging messages.
func TestHostileClusterCannotPartitionPool(t *testing.T) {
	for _, incarnation := range []uint32{1 << 20, math.MaxUint32} {
		t.Run(fmt.Sprint(incarnation), func(t *testing.T) {
			if testing.Short() && incarnation != math.MaxUint32 {
				t.Skip("too slow for the race detector")
			}
			bubble(t, func(t *testing.T, net *network) {
				nodes := clusters(t, net, 4)
				defer func() { stopAll(nodes) }()
				evil := net.hostileMember()
				time.Sleep(settle)
				apart := 0
				for second := range 300 {
					for _, victim := range nodes {
						var msgs [][]byte
						for _, accused := range nodes {
							a := accusation{Incarnation: incarnation, Node: accused.cfg.Name, From: fmt.Sprintf("w%d.evil", second)}
							msgs = append(msgs, encode(t, typeSuspect, a), encode(t, typeDead, a))
						}
						evil.sendRaw(t, victim, msgs...)
					}
					text := fmt.Sprint("message ", second)
					require.NoError(t, nodes[0].Send("w0.c2", []byte(text)))
					require.NoError(t, nodes[2].Send("w0.c2", []byte(text)))
					time.Sleep(time.Second)
					if len(nodes[3].Members()) < 4 {
						apart++
					}
				}
				t.Logf("apart in %d of 300 looks", apart)
				require.Less(t, apart, 150, "without the roster's own ears it is 299")
				require.Contains(t, nodes[1].got(), "message 299")
				// When it stops, all is as before.
				time.Sleep(3 * time.Minute)
				for _, n := range nodes {
					require.Equal(t, []string{"w0.c1", "w0.c2", "w0.c3", "w0.c4"}, n.names())
				}
			})
		})
	}
}

// TestFakeMembersAreBounded: a hostile cluster invents members of itself,
// and of another cluster at addresses of its choice.
func TestFakeMembersAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		nodes := clusters(t, net, 3)
		defer func() { stopAll(nodes) }()
		evil := net.hostileMember()
		time.Sleep(settle)
		var claims [][]byte
		for i := range 1000 {
			for _, cluster := range []string{"evil", "c9"} {
				claims = append(claims, encode(t, typeAlive, aliveMessage{
					Incarnation: math.MaxUint32, Node: fmt.Sprintf("x%d.%s", i, cluster), Addr: []byte{10, 6, 6, 6}, Port: 7946,
					Vsn: []uint8{1, 5, protocol, delegateProtocol, delegateProtocol, delegateProtocol},
				}))
			}
		}
		evil.sendRaw(t, nodes[0], claims...)
		time.Sleep(100 * time.Millisecond)
		require.LessOrEqual(t, len(nodes[0].Members()), 3+2*maxPerCluster)
		require.Greater(t, value(t, nodes[0].metrics.refused.WithLabelValues("member")), 500.0)
		require.LessOrEqual(t, nodes[0].list.NumMembers(), 3+2*maxPerCluster, "memberlist holds no more either")

		// The real watcher of that cluster joins all the same, and the fake
		// ones are found out.
		real := net.start(t, Config{Name: "w0.c9", Advertise: "10.0.0.9:7946", Join: []string{firstAddr}})
		defer real.stop()
		time.Sleep(10 * time.Minute)
		for _, n := range append(nodes, real) {
			require.Equal(t, []string{"w0.c1", "w0.c2", "w0.c3", "w0.c9"}, n.names())
		}
	})
}

// TestWrongAddressIsDetected: a hostile cluster claims a member at a wrong
// address before others have heard of it.
func TestWrongAddressIsDetected(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		nodes := clusters(t, net, 3)
		defer func() { stopAll(nodes) }()
		evil := net.hostileMember()
		time.Sleep(settle)
		for _, n := range nodes {
			evil.sendRaw(t, n, encode(t, typeAlive, aliveMessage{
				Incarnation: 7, Node: "w0.c9", Addr: []byte{10, 7, 7, 7}, Port: 7946,
				Vsn: []uint8{1, 5, protocol, delegateProtocol, delegateProtocol, delegateProtocol},
			}))
		}
		time.Sleep(time.Second)
		require.Len(t, nodes[0].names(), 4)
		real := net.start(t, Config{Name: "w0.c9", Advertise: "10.0.0.9:7946", Join: []string{firstAddr}})
		defer real.stop()
		time.Sleep(5 * time.Minute)
		for _, n := range nodes {
			addr, ok := n.roster.addr("w0.c9")
			require.True(t, ok)
			require.Equal(t, "10.0.0.9:7946", addr.String())
		}
	})
}
