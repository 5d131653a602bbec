package rpc

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

type echoSessions struct {
	wire.UnimplementedReplicaServer
	wire.UnimplementedSessionsServer
}

func (echoSessions) Attach(stream grpc.BidiStreamingServer[wire.SessionMessage, wire.SessionMessage]) error {
	for {
		m, err := stream.Recv()
		if err == nil {
			err = stream.Send(m)
		}
		if err != nil {
			return err
		}
	}
}

type countedConn struct {
	net.Conn
	written *atomic.Int64
}

func (c countedConn) Write(b []byte) (int, error) {
	c.written.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func TestSessionMessagesCauseNoPings(t *testing.T) {
	id, err := trust.Insecure(trust.ID{Clusterset: "test", Cluster: "hub", Role: trust.Watcher})
	require.NoError(t, err)
	l := bufconn.Listen(1 << 16)
	go func() { _ = Serve(t.Context(), l, id, echoSessions{}, time.Minute) }()
	var written atomic.Int64
	conn, err := DialSession(id, Peer{Addr: "hub"}, func(ctx context.Context, _ Peer) (net.Conn, error) {
		conn, err := l.DialContext(ctx)
		return countedConn{conn, &written}, err
	})
	require.NoError(t, err)
	defer conn.Close()
	stream, err := wire.NewSessionsClient(conn).Attach(t.Context())
	require.NoError(t, err)
	const messages, emptyMessage, setup = 100, 9 + 5, 400 // bytes: the headers of HTTP/2 and gRPC
	for range messages {
		require.NoError(t, stream.Send(&wire.SessionMessage{}))
		_, err := stream.Recv()
		require.NoError(t, err)
	}
	require.Less(t, written.Load(), int64(messages*emptyMessage+setup))
}
