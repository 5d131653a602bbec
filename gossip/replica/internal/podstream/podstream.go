// Package podstream copies a watcher's Pods to the tunnels of its cluster, and tells a tunnel whether its own Pod still gets clients.
//
// Its input and output are a pods.Index. It does not know where the Pods come from, or what they are used for.
package podstream

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/pods"
)

const (
	// maxBatch Pods with the longest names fit into rpc.MaxMessage.
	maxBatch = 1000
	// maxStreams is for 32 tunnel Pods while they are replaced. Each stream costs a copy of the list.
	maxStreams = 64
	// heartbeatInterval is well below pods.FreshFor.
	heartbeatInterval = time.Second
	// switchAfter is how long a tunnel stays with a watcher that has no current list. Each switch transfers all Pods.
	switchAfter = 15 * time.Second
	// maxPods bounds a tunnel's copy. Kubernetes supports 150,000.
	maxPods = 1_000_000
)

// Server serves the RPC. Without an Index, it says that Pods are not identified.
type Server struct {
	wire.UnimplementedPodsServer
	Identity *trust.Identity
	Index    *pods.Index
	// IsListed is as in replica.Config, and may be nil.
	IsListed func(addrs []netip.Addr) (listed, known bool)
	streams  atomic.Int32
}

// mayWatch excludes agents: their key is on every node, and they don't need to know the Pods.
func mayWatch(own, id trust.ID) bool {
	return id.Cluster == own.Cluster && (id.Role == trust.Tunnel || id.Role == trust.Watcher)
}

// Watch implements the RPC.
func (s *Server) Watch(_ *wire.WatchPodsRequest, stream grpc.ServerStreamingServer[wire.PodUpdate]) error {
	if s.Index == nil || s.Identity.Plaintext() {
		return status.Error(codes.Unimplemented, "this watcher does not identify Pods")
	}
	if _, err := rpc.Caller(stream.Context(), s.Identity, mayWatch); err != nil {
		return err
	}
	defer s.streams.Add(-1)
	if s.streams.Add(1) > maxStreams {
		return status.Error(codes.ResourceExhausted, "too many tunnels on this watcher")
	}
	all, changes, stop := s.Index.Follow()
	defer stop()
	for batch := range slices.Chunk(all, maxBatch) {
		u := &wire.PodUpdate{}
		for _, p := range batch {
			u.Pods = append(u.Pods, encode(pods.Change{Key: p.Key, Pod: p}))
		}
		if err := stream.Send(u); err != nil {
			return err
		}
	}
	return s.sendChanges(stream, changes)
}

// sendChanges sends changes and heartbeats until the stream ends.
func (s *Server) sendChanges(stream grpc.ServerStreamingServer[wire.PodUpdate], changes <-chan pods.Change) error {
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for u := (&wire.PodUpdate{}); ; {
		state := s.Index.State() // first, because it vouches only for the changes that are queued by then
		for complete := false; !complete && len(u.Pods) < maxBatch; {
			select {
			case c, ok := <-changes:
				if !ok {
					return errOverflow
				}
				u.Pods = append(u.Pods, encode(c))
			default:
				complete = true
			}
		}
		if u.Disabled = state.Disabled; !state.Confirmed.IsZero() && len(u.Pods) < maxBatch {
			u.AgeMillis = new(uint64(time.Since(state.Confirmed).Milliseconds()))
		}
		if err := stream.Send(u); err != nil {
			return err
		}
		u = &wire.PodUpdate{}
		select {
		case <-stream.Context().Done():
			return context.Cause(stream.Context())
		case <-tick.C:
		case c, ok := <-changes:
			if !ok {
				return errOverflow
			}
			u.Pods = append(u.Pods, encode(c))
		}
	}
}

var errOverflow = status.Error(codes.Aborted, "too many changes of Pods at once: watch again")

// errNoList ends a stream whose watcher has had no current list for switchAfter.
var errNoList = errors.New("the watcher has no current list of Pods")

// Follow keeps an Index equal to a watcher's until ctx ends. dial connects to any of the watchers, and failed gets the errors. It
// has a connection of its own, because a watcher that has lost its API server still serves the table.
func Follow(ctx context.Context, dial func() (*grpc.ClientConn, error), x *pods.Index, failed func(error)) {
	for ctx.Err() == nil {
		conn, err := dial()
		if err == nil {
			err = receive(ctx, conn, x)
			_ = conn.Close()
		}
		switch {
		case status.Code(err) == codes.Unimplemented: // also an older watcher
			disableIfExpired(x)
		case ctx.Err() == nil && !errors.Is(err, errNoList):
			failed(rpc.PlainError(err))
		}
		select {
		case <-ctx.Done():
		case <-time.After(heartbeatInterval):
		}
	}
}

// disableIfExpired notes that a watcher does not identify Pods. Another one's list stays in use until it expires.
func disableIfExpired(x *pods.Index) {
	if time.Since(x.State().Confirmed) > x.KeepFor() {
		x.SetState(pods.State{Disabled: true})
	}
}

// receive applies one stream. The Index keeps its Pods until the watcher has a newer list.
func receive(ctx context.Context, conn grpc.ClientConnInterface, x *pods.Index) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := wire.NewPodsClient(conn).Watch(ctx, &wire.WatchPodsRequest{})
	if err != nil {
		return err
	}
	initial := map[pods.Key]*pods.Pod{} // nil once it is in the Index
	for began := time.Now(); min(time.Since(began), time.Since(x.State().Confirmed)) < switchAfter; {
		u, err := stream.Recv()
		if err != nil {
			return err
		}
		changes := make([]pods.Change, len(u.Pods))
		for i, w := range u.Pods {
			changes[i] = decode(w)
		}
		if initial == nil {
			x.Apply(changes...)
		} else if collect(initial, changes); len(initial) > maxPods {
			return fmt.Errorf("more than %d Pods", maxPods)
		}
		confirmed := time.Now().Add(-time.Duration(min(u.GetAgeMillis(), 1<<40)) * time.Millisecond)
		switch {
		case u.Disabled:
			disableIfExpired(x)
		case u.AgeMillis != nil && confirmed.After(x.State().Confirmed):
			if initial != nil {
				x.Replace(initial)
				initial = nil
			}
			x.SetState(pods.State{Confirmed: confirmed})
		}
	}
	return errNoList
}

func collect(all map[pods.Key]*pods.Pod, changes []pods.Change) {
	for _, c := range changes {
		if all[c.Key] = c.Pod; c.Pod == nil {
			delete(all, c.Key)
		}
	}
}

func encode(c pods.Change) *wire.Pod {
	w := &wire.Pod{Namespace: c.Key.Namespace, Name: c.Key.Name, Gone: c.Pod == nil}
	if p := c.Pod; p != nil {
		w.ServiceAccount, w.Node, w.HostNetwork, w.MayEnd = p.ServiceAccount, p.Node, p.HostNetwork, p.MayEnd
		for _, a := range p.Addrs {
			w.Addrs = append(w.Addrs, a.AsSlice())
		}
	}
	return w
}

func decode(w *wire.Pod) pods.Change {
	p := pods.Pod{Key: pods.Key{Namespace: w.Namespace, Name: w.Name}, ServiceAccount: w.ServiceAccount, Node: w.Node, HostNetwork: w.HostNetwork, MayEnd: w.MayEnd}
	if w.Gone {
		return pods.Change{Key: p.Key}
	}
	for _, b := range w.Addrs {
		if a, ok := netip.AddrFromSlice(b); ok {
			p.Addrs = append(p.Addrs, a)
		}
	}
	interned := p.Intern()
	return pods.Change{Key: interned.Key, Pod: interned}
}
