package scale

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// manyAgents connects the agents of a large cluster to one watcher, and watches it for a while. They have connections
// of their own, but no tables: they pull nothing, and only look for one service in their streams.
func (w *world) manyAgents(d time.Duration) {
	awaited := []string{"awaited-1", "awaited-2", "awaited-3", "awaited-4"}
	have := make([]atomic.Int64, len(awaited))
	var agents sync.WaitGroup
	defer agents.Wait()
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*waitTimeout)
	defer cancel()
	secured := grpc.WithTransportCredentials(credentials.NewTLS(w.late.IdentityOf(trust.Agent).Client(nil, w.late.Name, "h2")))
	w.crowd.resting.Store(true)
	for i := range w.agents {
		node := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 9, byte(i/250), byte(1+i%250))}}
		conn, err := grpc.NewClient("passthrough:///"+w.late.Gossip, secured,
			grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) { return node.DialContext(ctx, "tcp", to) }))
		require.NoError(w.t, err)
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		stream, err := wire.NewReplicaClient(conn).Subscribe(ctx, &wire.SubscribeRequest{}, grpc.WaitForReady(true))
		require.NoError(w.t, err)
		for range 2 { // the second message comes when the stream is up to date
			_, err = stream.Recv()
			require.NoError(w.t, err)
		}
		agents.Go(func() {
			for m, next := (&emptypb.Empty{}), 0; stream.RecvMsg(m) == nil; {
				if next < len(awaited) && bytes.Contains(m.ProtoReflect().GetUnknown(), []byte(awaited[next])) {
					have[next].Add(1)
					next++
				}
			}
		})
	}
	w.crowd.resting.Store(false)
	before, begun := w.usage(w.late.Watcher), time.Now()
	time.Sleep(d)
	after := w.usage(w.late.Watcher)
	w.report.note("watcher with %d agents: %.0f %% of a processor", w.agents, percent(after.processor-before.processor, time.Since(begun)))
	w.report.takes("watcher with many agents, resident", after.resident, 0)
	for i, name := range awaited {
		took := w.propagate(name, &have[i])
		if i == 0 {
			w.report.took("a new service at the last of them", took, 0)
		}
	}
}

// propagate exports a service, and returns when all agents have it. Its note tells a stall from a lack of processors.
func (w *world) propagate(service string, have *atomic.Int64) time.Duration {
	self := func() time.Duration {
		var u syscall.Rusage
		require.NoError(w.t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	watcher, benchmark, begun := w.usage(w.late.Watcher).processor, self(), time.Now()
	w.late.Export(cluster.Service{Namespace: "shop", Name: service, Ready: 1})
	w.wait("an agent has the new service", func() bool { return have.Load() > 0 })
	first := time.Since(begun)
	w.wait("all agents have the new service", func() bool { return have.Load() == int64(w.agents) })
	last := time.Since(begun)
	w.report.note("%s: first agent after %.1f s, last after %.1f s; meanwhile watcher %.0f %% of a processor, this benchmark %.0f %%", service,
		first.Seconds(), last.Seconds(), percent(w.usage(w.late.Watcher).processor-watcher, last), percent(self()-benchmark, last))
	return last
}
