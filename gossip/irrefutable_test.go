package gossip

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

func TestWithoutIrrefutable(t *testing.T) {
	type entry struct {
		Name        string
		Incarnation uint32
		State       memberlist.NodeStateType
	}
	message := func(entries ...entry) []byte {
		msg := encode(t, typePushPull, pushPullHeader{Nodes: len(entries), Join: true})
		for _, e := range entries {
			msg = append(msg, encode(t, 0, e)[1:]...)
		}
		return msg
	}
	alive := entry{"w0.c1", math.MaxUint32, memberlist.StateAlive}
	refutable := entry{"w0.c2", math.MaxUint32 - 1, memberlist.StateDead}

	for _, state := range []memberlist.NodeStateType{memberlist.StateSuspect, memberlist.StateDead, memberlist.StateLeft} {
		irrefutable := entry{"w0.c3", math.MaxUint32, state}
		got, err := withoutIrrefutable(message(irrefutable, alive, irrefutable, refutable, irrefutable))
		require.NoError(t, err)
		require.Equal(t, message(alive, refutable), got)
	}

	for _, unchanged := range [][]byte{message(alive, refutable), {typeError, 0x80}} {
		got, err := withoutIrrefutable(unchanged)
		require.NoError(t, err)
		require.Equal(t, unchanged, got)
	}
}

// TestIrrefutableReportEnds: a small pool forgets the accused member before it can tell it, and a large one could pass
// the report around forever.
func TestIrrefutableReportEnds(t *testing.T) {
	sizes := slices.Repeat([]int{2}, 10) // every other pair would recover by chance
	sizes = append(sizes, 3, 4, 12)
	if !testing.Short() {
		sizes = append(sizes, 30)
	}
	for _, size := range sizes {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			bubble(t, func(t *testing.T, net *network) {
				var nodes []*node
				defer func() { stopAll(nodes) }()
				for i := range size {
					nodes = append(nodes, startCluster(t, net, i+1))
					time.Sleep(7 * time.Second) // members that start together would also forget together
				}

				report := accusation{Incarnation: math.MaxUint32, Node: nodes[size-1].cfg.Name, From: "w0.evil"}
				evil := net.hostileMember()
				for _, n := range nodes {
					evil.sendRaw(t, n, encode(t, typeDead, report))
				}
				time.Sleep(time.Second)
				require.True(t, nodes[0].roster.isLost(report.Node))

				// memberlist forgets the dead when it has probed all members, one every 2 s.
				probeRound := time.Duration(size) * 2 * time.Second
				time.Sleep(deadTime + probeRound + 4*rejoinInterval)
				for _, n := range nodes {
					require.Len(t, n.roster.liveAddrs(), size, n.cfg.Name)
				}
			})
		})
	}
}
