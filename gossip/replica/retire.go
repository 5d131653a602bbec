package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// A cluster is retired by an empty head with the Retired flag, which only its own watcher identity can sign. Peers drop
// the part, but keep and relay the head so that older ones stay refused. A cluster with another uid may take the name
// under a higher epoch. The same cluster returns only through an explicit undo.

// ErrUnknownCluster is wrapped by the error of Retire about a cluster that the watcher does not know.
var ErrUnknownCluster = errors.New("cluster is not known")

// Retirement is a request to retire a cluster, or to undo that.
type Retirement struct {
	Identity *trust.Identity // a watcher's of the cluster
	Watcher  string          // host:port of any watcher of the clusterset
	Undo     bool            // let the cluster come back
}

// Retired is what Retire found and did.
type Retired struct {
	UID      string
	Epoch    uint64 // of the head that is current now
	Services int    // the records that the cluster published last, of hosts too
	Already  bool   // there was nothing to do
	Reused   bool   // the name was retired before, and a cluster has it again
	Alive    bool   // Look has found that it sends heartbeats; an older watcher does not say
}

// Look returns the watcher's state of the identity's cluster without changing it.
func (m Retirement) Look(ctx context.Context) (*Retired, error) { return m.run(ctx, false) }

// Do signs the head that follows and hands it to the watcher.
func (m Retirement) Do(ctx context.Context) (*Retired, error) { return m.run(ctx, true) }

func (m Retirement) run(ctx context.Context, apply bool) (*Retired, error) {
	conn, err := rpc.Dial(m.Identity, rpc.Peer{Addr: m.Watcher}, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	var header metadata.MD
	before, err := m.fetchHead(ctx, conn, &header)
	if err != nil {
		return nil, err
	}
	if !apply || before.Retired != m.Undo {
		found := m.report(before)
		found.Alive = !before.Retired && len(header.Get(rpc.AliveHeader)) > 0
		return found, nil
	}
	next, err := m.signNextHead(before)
	if err != nil {
		return nil, err
	}
	a := &wire.AnnounceRequest{Announcement: &wire.Announcement{Head: next.Signed}}
	if _, err := wire.NewReplicaClient(conn).Announce(ctx, a); err != nil {
		return nil, fmt.Errorf("announcement to %s: %w", m.Watcher, rpc.PlainError(err))
	}
	after, err := m.fetchHead(ctx, conn, &header)
	if err != nil {
		return nil, err
	}
	// With another uid, the cluster that waited for the name has it already.
	if after.Uid == before.Uid && after.Retired == m.Undo {
		return nil, fmt.Errorf("%s holds epoch %d of %s: a watcher has published a later version; try again", m.Watcher, after.Epoch, after.Cluster)
	}
	done := m.report(before)
	done.Epoch, done.Already = next.Epoch, false
	return done, nil
}

// signNextHead is the head that retires a cluster, or ends that.
func (m Retirement) signNextHead(was *part.Head) (*part.Head, error) {
	w := &wire.Head{
		Clusterset: was.Clusterset, Cluster: was.Cluster, Uid: was.Uid, Epoch: was.Epoch + store.RetireStep, Seq: 1,
		Retired: !m.Undo,
	}
	if m.Undo {
		// Keep the epoch: a watcher of the cluster that has seen the retirement takes the next one, and must not
		// collide.
		w.Epoch, w.Seq = was.Epoch, was.Seq+1
	}
	if w.Epoch > part.MaxEpoch {
		return nil, fmt.Errorf("epoch %d is too close to the maximum", was.Epoch)
	}
	part.Empty.Describe(w)
	return part.Sign(m.Identity, w)
}

func (m Retirement) report(h *part.Head) *Retired {
	return &Retired{
		UID: h.Uid, Epoch: h.Epoch, Services: max(int(h.Items)-1, 0), Already: h.Retired != m.Undo,
		// Only a retirement brings an epoch so far above the clock.
		Reused: !h.Retired && h.Epoch > uint64(max(time.Now().UnixMilli(), 0))+store.RetireStep/2,
	}
}

// fetchHead pulls the cluster's head, and none of its records. It fills in the header of the response.
func (m Retirement) fetchHead(ctx context.Context, conn grpc.ClientConnInterface, header *metadata.MD) (*part.Head, error) {
	id := m.Identity.ID()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // which ends the stream
	var first *wire.SignedHead
	stream, err := wire.NewReplicaClient(conn).Heads(ctx, &wire.HeadsRequest{Cluster: id.Cluster})
	if err == nil {
		first, err = stream.Recv()
	}
	if status.Code(err) == codes.NotFound {
		return nil, fmt.Errorf("watcher %s: %w there: %s", m.Watcher, ErrUnknownCluster, id.Cluster)
	}
	if err != nil {
		return nil, fmt.Errorf("watcher %s: %w", m.Watcher, rpc.PlainError(err))
	}
	*header, _ = stream.Header() // it has arrived before the head
	w, err := part.ReadHead(first)
	if err != nil {
		return nil, err
	}
	if w.Clusterset != id.Clusterset || w.Cluster != id.Cluster {
		return nil, fmt.Errorf("watcher %s: answer is about %s of %s: %w", m.Watcher, store.Truncate(w.Cluster), store.Truncate(w.Clusterset), part.ErrMalformed)
	}
	return part.Verify(m.Identity, w, first)
}
