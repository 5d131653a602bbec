package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// Outcome says what an announcement did.
type Outcome int

// The outcomes.
const (
	Old     Outcome = iota // nothing new: drop
	Beat                   // the same version, a later heartbeat
	Applied                // a newer version, and the table has it
	Gap                    // a newer version that must be pulled
)

// String is the outcome as a metric label.
func (o Outcome) String() string { return [...]string{"old", "heartbeat", "applied", "gap"}[o] }

// RetireStep is how far a retirement is above the last epoch. Epochs follow the Unix time in milliseconds, so watchers
// that missed the retirement stay below it for 34 years. part.MaxEpoch allows four million retirements.
const RetireStep = 1 << 40

// Accept processes an announcement from any source. The head is returned for outcomes other than Old.
func (s *Store) Accept(a *wire.Announcement) (*part.Head, Outcome, error) {
	w, err := s.parseHead(a.GetHead())
	if err != nil || s.isDuplicate(w) {
		return nil, Old, err
	}
	// Whether a denied cluster is retired matters all the same: it could use the tunnel.
	denied := !s.Accepts(w.Cluster) && !w.Retired
	if denied && !s.Retired(w.Cluster) {
		s.Refused(w.Cluster, part.ErrDenied)
		return nil, Old, nil
	}
	h, err := part.Verify(s.Identity, w, a.Head)
	if err != nil {
		return nil, Old, err
	}
	c, err := s.cluster(h.Cluster)
	if err != nil {
		return nil, Old, err
	}
	// All announcements arrive on one goroutine. Applying a large part must not delay the updates of other clusters.
	if !c.mu.TryLock() {
		return h, Gap, nil
	}
	defer c.mu.Unlock()
	now := c.state.Load()
	if denied && s.checkConflict(now, h) == nil && h.NewerThan(now.head) {
		s.drop(c, h.Cluster) // its retirement was undone
	}
	if newer, err := s.isNewer(now, h); !newer {
		return nil, Old, err
	}
	if now.head != nil && SameCluster(now.head.Head, h.Head) && now.head.Version() == h.Version() {
		s.applyHeartbeat(c, h)
		return h, Beat, nil
	}
	next, err := s.nextPart(now, h, a.Delta)
	if next == nil {
		return h, Gap, err
	}
	s.commit(c, h, next)
	return h, Applied, nil
}

// nextPart returns the part that a head describes, or nil if it must be pulled. Any delta that yields the signed root
// hash is valid, whichever version it was made for.
func (s *Store) nextPart(now *state, h *part.Head, d *wire.Delta) (*part.Part, error) {
	switch {
	case h.Retired:
		return part.Empty, nil
	case h.Describes(now.part): // a new epoch after a restart, mostly
		return now.part, nil
	case d == nil || time.Now().Before(now.throttledUntil):
		return nil, nil
	}
	changed, err := part.Items(d.Changed, s.Limits.RecordBytes)
	if err != nil {
		return nil, fmt.Errorf("cluster %s: %w", h.Cluster, err)
	}
	if next := now.part.With(changed, d.Removed); h.Describes(next) {
		return next, nil
	}
	return nil, nil
}

// Adopt commits a whole part from a pull or a snapshot. It returns Applied or Old.
func (s *Store) Adopt(h *part.Head, p *part.Part) (Outcome, error) {
	c, err := s.lock(h.Cluster)
	if err != nil {
		return Old, err
	}
	defer c.mu.Unlock()
	if newer, err := s.isNewer(c.state.Load(), h); !newer {
		return Old, err
	}
	s.commit(c, h, p)
	return Applied, nil
}

// Publish makes our own next head current. Without a part, only the head changes. It fails if a peer has brought a
// newer head of ours, or if the part is no longer the one that the caller has built on.
func (s *Store) Publish(h *part.Head, from, to *part.Part) error {
	c, err := s.lock(h.Cluster)
	if err != nil {
		return err
	}
	defer c.mu.Unlock()
	now := c.state.Load()
	switch {
	case now.head != nil && now.head.Retired && SameCluster(now.head.Head, h.Head):
		return ErrRetired
	case !h.NewerThan(now.head), to == nil && now.head == nil, to != nil && from != now.part:
		return ErrDeposed
	case to == nil:
		s.applyHeartbeat(c, h)
	default:
		s.commit(c, h, to)
	}
	s.MarkSeen(h.Cluster)
	return nil
}

// parseHead reads a head and checks it against our limits. Its signature is still to be verified.
func (s *Store) parseHead(signed *wire.SignedHead) (*wire.Head, error) {
	w, err := part.ReadHead(signed)
	if err != nil {
		return nil, err
	}
	if w.Clusterset != s.Identity.ID().Clusterset {
		return nil, fmt.Errorf("%w: %q", errForeign, Truncate(w.Clusterset))
	}
	if err := s.Limits.Allow(w, s.isLocal(w.Cluster)); err != nil {
		return nil, fmt.Errorf("cluster %s: %w", w.Cluster, err)
	}
	return w, nil
}

// Receive reads a part in chunks until io.EOF, and verifies each bucket as it completes. It returns the part for Adopt
// or, if the stream is interrupted, the partial result with the error.
func (s *Store) Receive(base *part.Part, next func() (*wire.PullResponse, error)) (*part.Head, *part.Part, error) {
	m, err := next()
	if err != nil {
		return nil, nil, err
	}
	w, err := s.parseHead(m.Head)
	if err != nil {
		return nil, nil, err
	}
	h, err := part.Verify(s.Identity, w, m.Head)
	if err != nil {
		return nil, nil, err
	}
	t, err := part.Receive(h, m, base, s.Limits.RecordBytes)
	if err != nil {
		return nil, nil, err
	}
	for {
		m, err := next()
		if errors.Is(err, io.EOF) {
			p, err := t.Finish()
			return h, p, err
		}
		if err != nil {
			return h, t.Partial(), err
		}
		if err := t.Add(m.Items); err != nil {
			return nil, nil, err
		}
	}
}

// isDuplicate reports whether an unverified head contains nothing new. Most messages arrive many times, and a signature
// check costs a hundred times more. A conflicting head is not a duplicate: it must be refused.
func (s *Store) isDuplicate(w *wire.Head) bool {
	have := s.Head(w.Cluster)
	if have == nil || !SameCluster(have.Head, w) {
		return false
	}
	if v := part.VersionOf(w); v != have.Version() {
		return v.Less(have.Version())
	}
	return bytes.Equal(w.Root, have.Root) && w.Heartbeat <= have.Heartbeat
}

// isNewer reports whether a head is newer than what we have of a locked cluster, or had before it was forgotten. The
// error is about heads that contradict what we have.
func (s *Store) isNewer(now *state, h *part.Head) (bool, error) {
	if err := s.checkConflict(now, h); err != nil || !s.Accepts(h.Cluster) && !h.Retired { // the rules may have changed meanwhile
		return false, err
	}
	have := cmp.Or(now.head, now.forgotten)
	return have == nil || !SameCluster(have.Head, h.Head) || h.NewerThan(have), nil
}

// checkConflict refuses heads that contradict the one that we have.
func (s *Store) checkConflict(now *state, h *part.Head) error {
	have := now.head
	isAboutUs := s.isLocal(h.Cluster)
	// It is no contradiction that the cluster which had our name before us is retired.
	if local := s.Local(); isAboutUs && local.UID != "" && !local.Owns(h) && !h.Retired {
		return localConflict(h, local)
	}

	addsCluster := !h.Retired && (have == nil || have.Retired)
	if addsCluster && s.clusters.Size() >= s.Limits.Clusters && s.countActive() >= s.Limits.Clusters {
		return fmt.Errorf("cluster %s: %w", h.Cluster, ErrTooMany)
	}

	switch {
	case have == nil:
		return nil
	case SameCluster(have.Head, h.Head):
		if have.Version() == h.Version() && !bytes.Equal(have.Root, h.Root) {
			return fmt.Errorf("cluster %s: epoch %d seq %d: %w", h.Cluster, h.Epoch, h.Seq, ErrEquivocation)
		}
		return nil
	case s.FollowsWatcher:
		return nil
	case areTwins(have.Head, h.Head):
		return checkTwin(now, h)
	case have.Retired && h.Epoch > have.Epoch, h.Epoch >= have.Epoch+RetireStep:
		return nil // the name is free, or was retired while we were cut off
	case isAboutUs && h.Retired && !s.Local().Owns(h) && h.Epoch > have.Epoch:
		return nil // we published before we learned the previous cluster's epoch
	case have.Retired:
		return fmt.Errorf("cluster %s: uid %q under epoch %d: %w", h.Cluster, Truncate(h.Uid), h.Epoch, ErrRetired)
	}
	return fmt.Errorf("%w: %s has uid %q, the new one %q", ErrCloned, h.Cluster, Truncate(have.Uid), Truncate(h.Uid))
}

// countActive returns how many clusters there are without the retired ones.
func (s *Store) countActive() (n int) {
	for _, c := range s.clusters.Range {
		if h := c.state.Load().head; h != nil && !h.Retired {
			n++
		}
	}
	return n
}

// Claim says which cluster of its name the local one is. The fields are those of discovery.Cluster.
type Claim struct{ UID, Instance string }

// InstanceID returns what distinguishes the cluster from its twins.
func (c Claim) InstanceID() string { return cmp.Or(c.Instance, c.UID) }

// Owns reports whether a head with the cluster's name is its own. Without a tenure, only the uid tells.
func (c Claim) Owns(h *part.Head) bool {
	return h.Uid == c.UID && (h.Tenure == 0 || TenureOf(h.Head).Instance == c.InstanceID())
}

// Claim identifies the local cluster. It fails if we took the part of another cluster with our name, and drops that part.
func (s *Store) Claim(local Claim) error {
	s.local.Store(&local)
	c, err := s.lock(s.Cluster())
	if err != nil {
		return err
	}
	defer c.mu.Unlock()

	now := c.state.Load()
	if now.head == nil {
		return nil
	}
	if err = s.checkConflict(now, now.head); err != nil {
		s.drop(c, s.Cluster())
	}
	return err
}

// Local returns what was claimed. It is zero before that.
func (s *Store) Local() Claim { return ptr.Deref(s.local.Load(), Claim{}) }

// Drop drops a cluster that our watcher has dropped.
func (s *Store) Drop(cluster string) {
	c, err := s.lock(cluster)
	if err != nil {
		return // not of a cluster that is there
	}
	defer c.mu.Unlock()
	if c.state.Load().head != nil {
		s.drop(c, cluster)
	}
}

// NewDelta returns a message about how a part has changed.
func NewDelta(changed []part.Item, removed []string) *wire.Delta {
	d := &wire.Delta{Removed: removed}
	for _, it := range changed {
		d.Changed = append(d.Changed, &wire.Item{Key: it.Key, Value: it.Value})
	}
	return d
}

// DigestOf returns a message about the version of a head.
func DigestOf(h *part.Head) *wire.Digest {
	return &wire.Digest{Cluster: h.Cluster, Epoch: h.Epoch, Seq: h.Seq, Heartbeat: h.Heartbeat}
}
