package exchange

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// Behind a firewall, a watcher still gossips over the connections that it opens, and nothing looks wrong from there. So it asks
// remote watchers to connect to it.

const (
	// reachInterval is the time between requests, and reachRetry while the last one has not succeeded.
	reachInterval, reachRetry = time.Minute, 5 * time.Second
	reachTimeout              = 3 * time.Second
	// reachFailures is how many replies in a row must report a problem.
	reachFailures = 3
	// reachPerSecond and reachBurst limit the requests of a cluster, which chooses the address that is dialled.
	reachPerSecond, reachBurst = 1, 4
)

type reachState struct {
	limiter *limit.Rate[string]

	mu       sync.Mutex
	asked    string // the member whose reply counts
	reached  time.Time
	failures int
	last     Failure // Cluster has tried last
}

// Unreachable returns nil unless the last remote watchers that tried could not connect to this cluster.
func (x *Exchange) Unreachable() *Failure {
	x.reach.mu.Lock()
	defer x.reach.mu.Unlock()
	if x.reach.failures < reachFailures {
		return nil
	}
	return new(x.reach.last)
}

// checkReach asks one random remote watcher after another, until ctx ends. Older versions do not reply.
func (x *Exchange) checkReach(ctx context.Context) {
	for backoff.Sleep(ctx, reachRetry*3/4+rand.N(reachRetry/2)) {
		x.reach.mu.Lock()
		if time.Since(x.reach.reached) >= reachInterval {
			if _, others := x.onePeerPerCluster(x.peers()); len(others) > 0 {
				x.reach.asked = others[0].Name
				x.send(others[:1], reachMessage(&wire.Reach{}))
			} else {
				x.reach.failures = 0
			}
		}
		x.reach.mu.Unlock()
	}
}

func reachMessage(r *wire.Reach) []byte {
	return marshal(&wire.Message{Body: &wire.Message_Reach{Reach: r}})
}

func (x *Exchange) handleReach(sender string, r *wire.Reach) {
	if r.GetReply() {
		x.reach.record(sender, r.GetProblem())
		return
	}
	peers := x.peers()
	i := slices.IndexFunc(peers, func(p rpc.Peer) bool { return p.Name == sender })
	if x.TunnelProblem == nil || i < 0 || !x.reach.limiter.Allow(clusterOf(sender)) {
		return
	}
	go func() {
		reply := &wire.Reach{Reply: true, Problem: x.TunnelProblem(peers[i].Cluster)}
		if x.dialBack(peers[i]) != nil { // the error could reveal what is at that address here
			reply.Problem = fmt.Sprintf("no watcher answers at %s", peers[i].Addr)
		}
		x.send(peers[i:i+1], reachMessage(reply))
	}()
}

// dialBack makes a call on a new connection.
func (x *Exchange) dialBack(peer rpc.Peer) error {
	ctx, cancel := context.WithTimeout(context.Background(), reachTimeout)
	defer cancel()
	conn, err := rpc.Dial(x.Store.Identity, peer, x.Dial)
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := wire.NewReplicaClient(conn).Heads(ctx, &wire.HeadsRequest{Cluster: peer.Cluster})
	if err == nil {
		_, err = stream.Recv()
	}
	if code := status.Code(err); code == codes.NotFound || code == codes.ResourceExhausted || errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (r *reachState) record(sender, problem string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if sender != r.asked {
		return
	}
	r.asked = ""
	if problem == "" {
		r.reached, r.failures = time.Now(), 0
		return
	}
	if r.failures++; r.failures == 1 {
		r.last.Since = time.Now()
	}
	r.last.Cluster, r.last.Text = clusterOf(sender), store.Truncate(problem)
}

// Reached reports whether a remote watcher could connect to this cluster when one was last asked.
func (x *Exchange) Reached() bool {
	x.reach.mu.Lock()
	defer x.reach.mu.Unlock()
	return !x.reach.reached.IsZero() && x.reach.failures == 0
}
