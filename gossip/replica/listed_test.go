package replica

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// idleWatcher keeps the streams of its subscribers open, and sends nothing.
type idleWatcher struct {
	wire.UnimplementedReplicaServer
}

func (idleWatcher) Subscribe(_ *wire.SubscribeRequest, stream grpc.ServerStreamingServer[wire.StreamMessage]) error {
	<-stream.Context().Done()
	return nil
}

// TestTunnelOfOlderWatcherCountsAsListed: a leaving tunnel would otherwise close its ports while the watcher rewrites the slices.
func TestTunnelOfOlderWatcherCountsAsListed(t *testing.T) {
	for lacks, services := range map[string][]grpc.ServiceDesc{
		"the service": nil,
		"the method":  {{ServiceName: wire.Pods_ServiceDesc.ServiceName}},
	} {
		t.Run(lacks, func(t *testing.T) {
			older := grpc.NewServer()
			wire.RegisterReplicaServer(older, idleWatcher{})
			for _, service := range services {
				older.RegisterService(&service, nil)
			}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			go func() { _ = older.Serve(l) }()
			t.Cleanup(older.Stop)

			identity, err := trust.Insecure(trust.ID{Clusterset: "test", Cluster: "west", Role: trust.Tunnel})
			require.NoError(t, err)
			tunnel, _ := follower(t, identity, "", l.Addr().String())

			eventually(t, "the tunnel counts as listed", func(try wait.Try) {
				listed, err := tunnel.IsListed(t.Context(), []netip.Addr{netip.MustParseAddr("10.1.0.9")})
				require.NoError(try, err)
				require.True(try, listed)
			})
		})
	}
}
