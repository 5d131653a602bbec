package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/stream"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/model/ledger"
)

// handleMessage dispatches a message from the watcher.
func (s *Subscriber) handleMessage(m *wire.StreamMessage) {
	s.tally.setLastSeen(time.Now())
	switch body := m.Body.(type) {
	case *wire.StreamMessage_Viewer:
		s.setView(body.Viewer)
	case *wire.StreamMessage_Announcement:
		s.accept(body.Announcement)
	case *wire.StreamMessage_Batch:
		for _, encoded := range body.Batch.GetAnnouncements() {
			if a := (&wire.Announcement{}); proto.Unmarshal(encoded, a) == nil {
				s.accept(a)
			} else {
				s.recordRefusal("", part.ErrMalformed)
			}
		}
	case *wire.StreamMessage_Heard:
		s.handleHeartbeats(body.Heard)
	case *wire.StreamMessage_Forget:
		s.store.Drop(body.Forget.GetCluster())
		s.tally.recordDecodeResult(body.Forget.GetCluster(), nil)
		s.dirty.Store(true)
	case *wire.StreamMessage_GatewayStates:
		s.setGateways(body.GatewayStates)
	case *wire.StreamMessage_VirtualIps:
		s.setVirtualIPs(body.VirtualIps)
	case *wire.StreamMessage_Members:
		s.setMembers(body.Members)
	}
}

// setGateways applies gateway states. Final states from a previous watcher take precedence over preliminary ones.
func (s *Subscriber) setGateways(w *wire.GatewayStates) {
	before := s.gateways.Load()
	if w.GetPreliminary() && before != nil && !before.Preliminary {
		return
	}
	states, err := stream.ApplyGateways(before, w, s.store.Limits)
	if err != nil {
		s.recordRefusal("", err)
		return
	}
	if !states.SameAddresses(before) {
		s.dirty.Store(true)
	}
	s.gateways.Store(states)
}

// handleHeartbeats marks clusters as alive, and pulls the versions that are missing.
func (s *Subscriber) handleHeartbeats(heard *wire.Digests) {
	for _, d := range heard.GetDigests() {
		s.store.MarkSeen(d.GetCluster())
		v := discovery.Version{Epoch: d.GetEpoch(), Seq: d.GetSeq()}
		have, _ := s.store.LastHead(d.GetCluster())
		if s.store.Accepts(d.GetCluster()) && (have == nil || have.Version().Less(v)) {
			s.puller.Want(d.GetCluster(), v, pull.Hint{})
		}
	}
}

// accept applies an announcement from the watcher, or schedules a pull if that is not possible. A change ends its
// journey here: store.Accept writes the table that the CoreDNS plugin reads. Each query looks its name up in that
// table, so queries need no notification. dirty only asks for a new snapshot on disk. A service behind the tunnel also
// needs its virtual IP, which arrives separately: see setVirtualIPs.
func (s *Subscriber) accept(a *wire.Announcement) {
	h, result, err := s.store.Accept(a)
	claim, _ := part.ReadHead(a.GetHead())
	s.tally.addCluster(claim.GetCluster())
	switch {
	case errors.Is(err, trust.ErrUnknownKey): // the pull brings the chain
		s.puller.Want(claim.GetCluster(), part.VersionOf(claim), pull.Hint{})
	case err != nil:
		s.recordRefusal("", err)
		s.tally.recordDecodeResult(claim.GetCluster(), err)
	case result == store.Gap:
		s.puller.Want(h.Cluster, h.Version(), pull.Hint{})
	case result == store.Applied, result == store.Beat: // our watcher relays those that are signed with a new key
		s.dirty.Store(true)
	}
}

// watcherSource is the source of pulls: the watcher that we are connected to.
type watcherSource struct{ *Subscriber }

// Fetch implements pull.Source.
func (w watcherSource) Fetch(ctx context.Context, a pull.Attempt, base *part.Part) (*part.Head, *part.Part, error) {
	conn := w.conn.Load()
	if conn == nil {
		return nil, nil, errors.New("no watcher to pull from")
	}
	return pull.From(ctx, conn, w.store, a, base)
}

// Ended implements pull.Source. It gives up after permanent errors. The table is incomplete while others are retried.
func (w watcherSource) Ended(a pull.Attempt, applied bool, err error) (last bool) {
	switch {
	case err != nil:
		w.tally.countPull("failed")
		w.tally.recordDecodeResult(a.Cluster, err)
		if store.IsRefusal(err) {
			w.tally.countRefusal(err)
		}
		w.dedupLog.Warn("part not pulled", "cluster", a.Cluster, "attempt", a.Number, "error", err)
		return store.IsRefusal(err) || status.Code(err) == codes.NotFound
	case applied:
		w.tally.recordDecodeResult(a.Cluster, nil)
		w.tally.countPull("applied")
		w.dirty.Store(true)
	}
	return false
}

func (s *Subscriber) recordRefusal(cluster string, err error) {
	s.tally.countRefusal(err)
	store.LogRefusal(s.dedupLog, cluster, err)
}

// setMembers applies a members message once its last chunk has arrived.
func (s *Subscriber) setMembers(w *wire.Members) {
	from := cmp.Or(s.pendingMembers, s.members.Load())
	own := s.config.Identity.ID().Cluster
	if v := s.View(); v != nil { // without TLS, only the watcher knows
		own = v.Cluster
	}
	now, err := from.Apply(w, own)
	s.pendingMembers = nil
	switch {
	case err != nil:
		s.recordRefusal("", err)
	case w.GetMore():
		s.pendingMembers = now
	default:
		now.Replace(s.members.Swap(now), s.store)
		s.dirty.Store(true)
	}
}

// setVirtualIPs applies a message with virtual IPs.
func (s *Subscriber) setVirtualIPs(w *wire.VirtualIPs) {
	before := s.gateways.Load()
	states, err := stream.ApplyVirtualIPs(before, w)
	if err != nil {
		s.recordRefusal("", err)
		return
	}
	if !states.SameAddresses(before) {
		s.gateways.Store(states)
		s.dirty.Store(true)
	}
}

// setView applies the description of the local cluster.
func (s *Subscriber) setView(w *wire.Viewer) {
	v, err := stream.DecodeView(w)
	if err != nil {
		s.recordRefusal(w.GetCluster(), err)
		return
	}
	if err := s.setRules(w); err != nil {
		s.recordRefusal(w.GetCluster(), err)
		if s.view.Load() == nil { // without any rules, everything would be accepted
			return
		}
	}
	old := s.view.Load()
	if old != nil && v.Taken == discovery.TakenUnknown {
		v.Taken = old.Taken
	}
	if old != nil && v.RequestRules == discovery.RulesUnknown {
		v.RequestRules = old.RequestRules
	}
	if old == nil || *old != *v {
		s.storeView(v)
		s.dirty.Store(true)
	}
}

// storeView makes a view the current one.
func (s *Subscriber) storeView(v *discovery.Viewer) {
	if s.config.Pods != nil {
		s.config.Pods.SetKeepFor(v.KeepIdentities)
	}
	s.view.Store(v)
}

// setRules applies the watcher's import rules and forget timeout. Invalid rules leave the previous ones active.
func (s *Subscriber) setRules(w *wire.Viewer) error {
	s.setAccess(w.GetAccess())
	forget := cmp.Or(time.Duration(min(w.GetForgetSeconds(), maxForgetSeconds))*time.Second, store.DefaultForget)
	s.forget.Store(int64(max(forget, store.MinForget)))
	im, err := part.DecodeImport(w.GetImport())
	if err != nil {
		return fmt.Errorf("cannot decode the watcher's import rules, keeping the previous ones: upgrade this agent: %w", err)
	}
	im.Cluster = w.GetCluster() // without TLS, only the watcher knows
	if now := s.store.Import(); im.Cluster != now.Cluster || !proto.Equal(im.Encode(), now.Encode()) {
		s.store.SetImport(im)
		s.dirty.Store(true)
	}
	return nil
}

// setAccess takes the watcher's revocations. An older watcher sends none, and those that are known stay.
func (s *Subscriber) setAccess(a *wire.Access) {
	if a == nil {
		s.unlisted.Store(nil)
		return
	}
	l, before := s.config.Identity.Ledger(), s.access()
	_, err := l.Add(a.Records...)
	var configured []ledger.Revocation
	for _, text := range a.Revoked[:min(len(a.Revoked), ledger.MaxRevocations)] {
		r, invalid := ledger.ParseRevocation(text)
		if err = cmp.Or(err, invalid); invalid == nil {
			configured = append(configured, r)
		}
	}
	if err != nil {
		s.dedupLog.Warn("revocation or invitation not accepted", "error", err)
	}
	l.Configure(configured)
	s.unlisted.Store(&a.Members)
	if !proto.Equal(before, s.access()) {
		s.dirty.Store(true)
	}
}

// access returns what setAccess has taken, for the snapshot.
func (s *Subscriber) access() *wire.Access {
	unlisted := s.unlisted.Load()
	if unlisted == nil {
		return nil
	}
	return stream.EncodeAccess(s.config.Identity.Ledger(), *unlisted)
}

// maxForgetSeconds is a hundred years, which fits a time.Duration.
const maxForgetSeconds = 100 * 365 * 24 * 3600
