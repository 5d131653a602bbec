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
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// A cluster is retired by an empty head with the Retired flag, which only its own watcher identity can sign. Peers drop
// the part, but keep and relay the head so that older ones stay refused. Another cluster may take the name
// under a higher epoch. The same cluster returns only through an explicit undo.

// ErrUnknownCluster is wrapped by the error of Retire about a cluster that the watcher does not know.
var ErrUnknownCluster = errors.New("cluster is not known")

// Retirement is a request to retire a cluster, or to undo that.
type Retirement struct {
	Identity *trust.Identity // a watcher's of the cluster
	Watcher  string          // host:port of any watcher of the clusterset
	Undo     bool            // let the cluster come back
	// Successor makes this a handover to the cluster of Watcher, and is its discovery.Cluster.InstanceID. A handover retires
	// another cluster that has the name, and never the successor.
	Successor string
	// Confirmed is what Look has found, or nil. Do fails if another cluster has taken the name since.
	Confirmed *Retired
}

// Retired is what Retire found and did.
type Retired struct {
	UID      string
	Epoch    uint64 // of the head that is current now
	Services int    // the records that the cluster published last, of hosts too
	Already  bool   // there was nothing to do
	Reused   bool   // the name was retired before, and a cluster has it again
	Alive    bool   // Look has found that it sends heartbeats; an older watcher does not say
	Instance string // see discovery.Cluster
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
	if c := m.Confirmed; c != nil && (c.UID != before.Uid || c.Instance != before.Instance) {
		return nil, fmt.Errorf("another cluster has just taken the name %s, so nothing was done: check `isthmus status`", before.Cluster)
	}
	if m.Successor != "" && len(header.Get(rpc.HolderHeader)) == 0 {
		return m.keepName(ctx, conn, before, apply)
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
	after, err := m.announce(ctx, conn, next)
	if err != nil {
		return nil, err
	}
	// Otherwise, the cluster that waited for the name has it already.
	if store.SameCluster(after.Head, before.Head) && after.Retired == m.Undo {
		return nil, m.overtaken(after)
	}
	done := m.report(before)
	done.Epoch, done.Already = next.Epoch, false
	return done, nil
}

// keepName is the handover to a cluster that has the name already. If that stands in for a silent twin, the twin would get the
// name back. So its records are signed again, in an epoch as after a retirement.
func (m Retirement) keepName(ctx context.Context, conn grpc.ClientConnInterface, own *part.Head, apply bool) (*Retired, error) {
	switch isSuccessors := store.TenureOf(own.Head).Instance == m.Successor; {
	case !isSuccessors && !own.Retired:
		return nil, errors.New("the watcher cannot tell its cluster from the one that has the name: " +
			"try again when it has started, and upgrade both clusters if they declare their uid")
	case isSuccessors && own.Retired:
		return nil, fmt.Errorf("no cluster has the name %s, because it is retired: "+
			"run `isthmus retire %[1]s --undo` with the context of another cluster", own.Cluster)
	}

	found := m.report(own)
	found.Already = true
	if !apply || own.Retired || own.Instance == "" {
		return found, nil
	}

	w := proto.CloneOf(own.Head)
	w.Epoch += store.RetireStep
	w.Tenure = w.Epoch
	w.Published = time.Now().UnixMilli()
	next, err := part.Sign(m.Identity, w)
	if err != nil {
		return nil, err
	}

	after, err := m.announce(ctx, conn, next)
	if err != nil {
		return nil, err
	}
	if after.Epoch < next.Epoch {
		return nil, m.overtaken(after)
	}
	found.Epoch = next.Epoch
	return found, nil
}

// announce gives a head to the watcher, and returns the one that the watcher has afterwards.
func (m Retirement) announce(ctx context.Context, conn grpc.ClientConnInterface, h *part.Head) (*part.Head, error) {
	a := &wire.AnnounceRequest{Announcement: &wire.Announcement{Head: h.Signed}}
	if _, err := wire.NewReplicaClient(conn).Announce(ctx, a); err != nil {
		return nil, fmt.Errorf("announcement to %s: %w", m.Watcher, rpc.PlainError(err))
	}
	return m.fetchHead(ctx, conn, new(metadata.MD))
}

func (m Retirement) overtaken(by *part.Head) error {
	return fmt.Errorf("%s holds epoch %d of %s: a watcher has published a later version; try again", m.Watcher, by.Epoch, by.Cluster)
}

// signNextHead is the head that retires a cluster, or ends that.
func (m Retirement) signNextHead(was *part.Head) (*part.Head, error) {
	w := &wire.Head{
		Clusterset: was.Clusterset, Cluster: was.Cluster, Uid: was.Uid, Epoch: was.Epoch + store.RetireStep, Seq: 1,
		Instance: was.Instance, Tenure: was.Tenure, Retired: !m.Undo,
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
		UID: h.Uid, Instance: h.Instance, Epoch: h.Epoch, Services: max(int(h.Items)-1, 0), Already: h.Retired != m.Undo,
		Reused: !h.Retired && store.RetirementBetween(uint64(max(time.Now().UnixMilli(), 0)), h.Epoch),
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
