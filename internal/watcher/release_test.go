package watcher

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestSentForRelease reads from the network what 4da71871 needs its peers to send. This build ignores some of it, so no test between
// two of its processes would notice that it is missing.
func TestSentForRelease(t *testing.T) {
	t.Parallel()
	features := []string{"tolerant", "drain", "revoke", "close", "relay", "identity", "priority", "max-requests", "instance"}
	west := live(t, "west", "")

	t.Run("features in the cluster's record", func(t *testing.T) {
		require.Subset(t, west.knows("west").Features, features)
	})

	t.Run("access in the view", func(t *testing.T) {
		m := firstStreamed(t, west.gossip, func(m *wire.StreamMessage) bool { return m.GetViewer() != nil })
		require.NotNil(t, m.GetViewer().GetAccess())
	})

	t.Run("tenure in the head", func(t *testing.T) {
		m := firstStreamed(t, west.gossip, func(m *wire.StreamMessage) bool { return m.GetAnnouncement() != nil })
		var head wire.Head
		require.NoError(t, proto.Unmarshal(m.GetAnnouncement().GetHead().GetHead(), &head))
		require.NotZero(t, head.GetTenure())
	})

	t.Run("has_verdicts in the gateway states", func(t *testing.T) {
		isFinal := func(m *wire.StreamMessage) bool {
			return m.GetGatewayStates() != nil && !m.GetGatewayStates().GetPreliminary()
		}
		require.True(t, firstStreamed(t, west.gossip, isFinal).GetGatewayStates().GetHasVerdicts())
	})

	t.Run("ends_waits in a verdict", func(t *testing.T) {
		east := live(t, "east", "")
		east.write(east.base + east.gossiping(west.gossip))
		hasVerdict := func(c *wire.ClusterGateways) bool { return c.GetVerdict() != nil }

		m := firstStreamed(t, east.gossip, func(m *wire.StreamMessage) bool {
			return slices.ContainsFunc(m.GetGatewayStates().GetClusters(), hasVerdict)
		})
		for _, c := range m.GetGatewayStates().GetClusters() {
			require.True(t, c.GetVerdict().GetEndsWaits(), c.GetCluster())
		}
	})
}

// firstStreamed subscribes to a watcher without TLS, and returns the first message that matches.
func firstStreamed(t *testing.T, watcher string, matches func(*wire.StreamMessage) bool) *wire.StreamMessage {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+watcher, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	require.NoError(t, err)
	defer conn.Close()

	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	stream, err := wire.NewReplicaClient(conn).Subscribe(ctx, &wire.SubscribeRequest{})
	require.NoError(t, err)

	for {
		m, err := stream.Recv()
		require.NoError(t, err)
		if matches(m) {
			return m
		}
	}
}
