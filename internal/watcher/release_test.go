package watcher

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/test/lib/parttest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/tunnel/relay"
	relaywire "github.com/isthmus-dns/isthmus/tunnel/relay/wire"
)

// TestSentForRelease reads from the network what c04442a2 needs its peers to send. It takes a peer without one of these for
// too old. This build ignores most of them, so no test between two of its processes would notice that one is missing.
func TestSentForRelease(t *testing.T) {
	t.Parallel()
	features := []string{"tolerant", "drain", "revoke", "close", "relay", "identity", "priority", "max-requests", "instance"}
	west := live(t, "west", "")

	t.Run("features in the cluster's record", func(t *testing.T) {
		require.Subset(t, west.knows("west").Features, features)
	})

	t.Run("features in the status API", func(t *testing.T) {
		var status struct {
			Clusters []struct {
				Features []string `json:"features"`
			} `json:"clusters"`
		}
		getJSON(t, "http://"+west.config.HTTP+"/api/v1/status", &status)
		require.Len(t, status.Clusters, 1)
		require.Subset(t, status.Clusters[0].Features, features)
	})

	t.Run("routed in the failover API", func(t *testing.T) {
		var page map[string]any
		getJSON(t, "http://"+west.config.HTTP+"/api/v1/failover?routed=true", &page)
		require.Equal(t, true, page["routed"])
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

	t.Run("batches in an agent's request", func(t *testing.T) {
		require.True(t, subscribeRequest(t).GetBatches())
	})

	t.Run("quiet in a private cluster's request", func(t *testing.T) {
		require.True(t, attachRequest(t).GetQuiet())
	})

	t.Run("quiet in a relay's response", func(t *testing.T) {
		require.True(t, attachResponse(t).GetQuiet())
	})
}

// getJSON decodes the first successful response. The API refuses some requests while the watcher starts.
func getJSON(t *testing.T, url string, into any) {
	t.Helper()
	wait.For(t, func(try wait.Try) {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		require.NoError(try, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(try, err)
		defer response.Body.Close()

		require.Equal(try, http.StatusOK, response.StatusCode)
		require.NoError(try, json.NewDecoder(response.Body).Decode(into))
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
	stream, err := wire.NewReplicaClient(conn).Subscribe(ctx, &wire.SubscribeRequest{Batches: true})
	require.NoError(t, err)

	for {
		m, err := stream.Recv()
		require.NoError(t, err)
		if matches(m) {
			return m
		}
	}
}

// recordingWatcher passes on the first request of an agent.
type recordingWatcher struct {
	wire.UnimplementedReplicaServer
	requests chan *wire.SubscribeRequest
}

func (w recordingWatcher) Subscribe(request *wire.SubscribeRequest, stream wire.Replica_SubscribeServer) error {
	select {
	case w.requests <- request:
	case <-stream.Context().Done():
	}
	return nil
}

// subscribeRequest returns what an agent sends to its watcher.
func subscribeRequest(t *testing.T) *wire.SubscribeRequest {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server, watcher := grpc.NewServer(), recordingWatcher{requests: make(chan *wire.SubscribeRequest)}
	wire.RegisterReplicaServer(server, watcher)
	go func() { _ = server.Serve(l) }()
	defer server.Stop()

	agent, err := replica.NewSubscriber(replica.SubscriberConfig{
		Watchers: []string{l.Addr().String()}, Identity: parttest.Identity(t, "west", trust.Agent), Table: discovery.NewTable(),
	})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	go func() { _ = agent.Run(ctx) }()

	select {
	case request := <-watcher.requests:
		return request
	case <-ctx.Done():
		t.Fatal("the agent has not subscribed")
		return nil
	}
}

// attachRequest returns what the tunnel of a private cluster sends to its relay.
func attachRequest(t *testing.T) *relaywire.Request {
	t.Helper()
	pki := parttest.NewPKI(t)
	l, err := tls.Listen("tcp", "127.0.0.1:0", pki.Identity("hub", trust.Tunnel).Server(nil, relay.Protocol))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = l.Close() })

	private := &relay.Private{
		Client: &relay.Client{Identity: pki.Identity("edge", trust.Tunnel), Dial: relay.Direct},
		Relays: func() []string { return []string{"hub"} },
		Hops:   func(string) []relay.Hop { return []relay.Hop{{Relay: "hub", Addr: l.Addr().String()}} },
		Logger: slog.New(slog.DiscardHandler),
	}
	go private.Run(ctx)

	conn, err := l.Accept()
	require.NoError(t, err)
	defer conn.Close()
	request := &relaywire.Request{}
	require.NoError(t, protodelim.UnmarshalFrom(bufio.NewReader(conn), request))
	require.True(t, request.GetAttach())
	return request
}

// allPrivate is the directory of a relay through which all other clusters are reached.
type allPrivate struct{}

func (allPrivate) Relays() error                        { return nil }
func (allPrivate) Admit(string) error                   { return nil }
func (allPrivate) Locate(_, _ string) ([]string, error) { return nil, nil }

// attachResponse returns what a relay replies when a tunnel of c04442a2 attaches.
func attachResponse(t *testing.T) *relaywire.Response {
	t.Helper()
	pki := parttest.NewPKI(t)
	hub := pki.Identity("hub", trust.Tunnel)
	server := relay.NewServer(relay.Config{
		Identity: hub, Directory: allPrivate{}, Limits: relay.DefaultLimits(), Logger: slog.New(slog.DiscardHandler),
	})
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	go func() {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		secured := tls.Server(raw, hub.Server(nil, relay.Protocol))
		_ = secured.HandshakeContext(ctx) // Serve closes a connection without a peer
		server.Serve(ctx, secured, raw)
	}()

	dialer := tls.Dialer{Config: pki.Identity("edge", trust.Tunnel).Client(func(trust.ID) error { return nil }, "", relay.Protocol)}
	conn, err := dialer.DialContext(ctx, "tcp", l.Addr().String())
	require.NoError(t, err)
	defer conn.Close()

	_, err = protodelim.MarshalTo(conn, &relaywire.Request{Operation: &relaywire.Request_Attach{Attach: true}, Quiet: true})
	require.NoError(t, err)
	response := &relaywire.Response{}
	require.NoError(t, protodelim.UnmarshalFrom(bufio.NewReader(conn), response))
	return response
}
