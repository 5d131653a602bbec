package gossip

import (
	"context"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestGateRefusesHostileInput sends a running pool what memberlist would
// choke on.
func TestGateRefusesHostileInput(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		victim := net.start(t, Config{Name: "w0.c1", Advertise: firstAddr})
		defer victim.stop()
		evil := net.listen("w0.evil", "10.6.6.6:7946")
		time.Sleep(settle)

		refused := func(reason string) float64 { return value(t, victim.metrics.refused.WithLabelValues(reason)) }
		million := encode(t, typePushPull, pushPullHeader{Nodes: 1 << 20})
		for name, send := range map[string][]byte{
			"a million members":     append([]byte{0, 0, 0, byte(len(million))}, million...),
			"silence":               nil,
			"half a length":         {0, 0},
			"a length and one byte": {0, 0, 0, 100, typePushPull},
		} {
			stream, err := evil.Dial(context.Background(), Peer{Addr: firstAddr})
			require.NoError(t, err)
			require.NoError(t, stream.SetDeadline(time.Now().Add(2*streamTimeout))) // a pipe takes none once the gate has closed it
			_, err = stream.Write(send)
			require.NoError(t, err)
			_, err = io.Copy(io.Discard, stream)
			require.NoError(t, err, "%s: it ends", name)
		}
		require.Equal(t, 1.0, refused("stream"))
		require.Equal(t, 3.0, refused("slow"))

		_, err := evil.WritePacket([]byte{9, 0x82}, Peer{Addr: firstAddr})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.Equal(t, 1.0, refused("type"))
		require.Equal(t, []string{"w0.c1"}, victim.names())
	})
}

// TestRepliesCannotBeRedirected pings with the address of a third party.
func TestRepliesCannotBeRedirected(t *testing.T) {
	type ping struct {
		SeqNo      uint32
		Node       string
		SourceAddr []byte
		SourcePort uint16
		SourceNode string
	}
	bubble(t, func(t *testing.T, net *network) {
		nodes := clusters(t, net, 2)
		defer func() { stopAll(nodes) }()
		third := net.listen("w0.third", "10.3.3.3:7946")
		time.Sleep(settle)
		for _, source := range []string{"", "w0.stranger", "w0.c2"} {
			_, err := nodes[1].port.WritePacket(encode(t, typePing, ping{
				SeqNo: 77, Node: "w0.c1", SourceAddr: []byte{10, 3, 3, 3}, SourcePort: 7946, SourceNode: source,
			}), Peer{Addr: firstAddr})
			require.NoError(t, err)
		}
		time.Sleep(time.Second)
		require.Empty(t, third.packets)
		require.Equal(t, 2.0, value(t, nodes[0].metrics.dropped.WithLabelValues(dropUnknownPeer)))
	})
}

func TestMembersAllocatesNothing(t *testing.T) {
	r := newRoster("w0.self")
	r.join("w0.self", netip.MustParseAddrPort("10.0.0.1:1"))
	require.Zero(t, testing.AllocsPerRun(100, func() { r.members() }))
}
