package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// A version enters the store in one of three ways: Accept takes an announcement, Receive and Adopt take a whole part,
// and Publish takes what the local leader has signed.

// Outcome is the result of processing an announcement.
type Outcome int

// The outcomes.
const (
	Old     Outcome = iota // nothing new, or refused
	Beat                   // the same version, a later heartbeat
	Applied                // a newer version, and the table has it
	Gap                    // a newer version that must be pulled
)

// String is the outcome as a metric label.
func (o Outcome) String() string { return [...]string{"old", "heartbeat", "applied", "gap"}[o] }

// Accept processes an announcement that a watcher got from a peer, or an agent from its watcher. After a Gap, the
// caller pulls the part. The head is returned for outcomes other than Old.
func (s *Store) Accept(a *wire.Announcement) (*part.Head, Outcome, error) {
	unverified, err := s.parseHead(a.GetHead())
	if err != nil || s.isDuplicate(unverified) {
		return nil, Old, err
	}

	// Of a cluster that the import rules deny, the store keeps only a retirement, because the cluster could still use
	// the tunnel. A denied head thus matters only if it may undo a stored retirement: see undoesRetirement below.
	isDenied := s.denies(unverified)
	if isDenied && !s.Retired(unverified.Cluster) {
		s.Refused(unverified.Cluster, part.ErrDenied)
		return nil, Old, nil
	}

	// ensureCluster adds the name to the store permanently, so the head is verified first.
	h, err := part.Verify(s.Identity, unverified, a.Head)
	if err != nil {
		return nil, Old, err
	}
	c, err := s.ensureCluster(h.Cluster)
	if err != nil {
		return nil, Old, err
	}

	// All announcements arrive on one goroutine. Applying a large part must not delay the updates of other clusters,
	// so the update of a busy cluster is left to a pull.
	if !c.mu.TryLock() {
		return h, Gap, nil
	}
	defer c.mu.Unlock()

	current := c.state.Load()
	undoesRetirement := isDenied && s.checkConflict(current, h) == nil && h.NewerThan(current.head)
	if undoesRetirement {
		s.drop(c, h.Cluster) // removes the retirement; isNewer then refuses the denied head
	}
	if newer, err := s.isNewer(current, h); !newer {
		return nil, Old, err
	}

	isHeartbeat := current.head != nil && SameCluster(current.head.Head, h.Head) && current.head.Version() == h.Version()
	if isHeartbeat {
		s.applyHeartbeat(c, h)
		return h, Beat, nil
	}

	next, err := s.nextPart(current, h, a.Delta)
	if next == nil {
		return h, Gap, err
	}
	s.commit(c, h, next)
	return h, Applied, nil
}

// nextPart returns the part that a head describes, or nil if it must be pulled. Any delta that yields the signed root
// hash is valid, whichever version it was made for.
func (s *Store) nextPart(current *state, h *part.Head, d *wire.Delta) (*part.Part, error) {
	switch {
	case h.Retired:
		return part.Empty, nil
	case h.Describes(current.part): // usually a restarted leader that has only taken a new epoch
		return current.part, nil
	case d == nil || time.Now().Before(current.throttledUntil): // a cluster over its quota is throttled
		return nil, nil
	}

	changed, err := part.Items(d.Changed, s.Limits.RecordBytes)
	if err != nil {
		return nil, fmt.Errorf("cluster %s: %w", h.Cluster, err)
	}
	if next := current.part.With(changed, d.Removed); h.Describes(next) {
		return next, nil
	}
	return nil, nil
}

// parseHead reads a head and checks it against our limits. Its signature is still to be verified.
func (s *Store) parseHead(signed *wire.SignedHead) (*wire.Head, error) {
	unverified, err := part.ReadHead(signed)
	if err != nil {
		return nil, err
	}

	if unverified.Clusterset != s.Identity.ID().Clusterset {
		return nil, fmt.Errorf("%w: %q", errForeign, Truncate(unverified.Clusterset))
	}
	if err := s.Limits.Allow(unverified, s.isLocal(unverified.Cluster)); err != nil {
		return nil, fmt.Errorf("cluster %s: %w", unverified.Cluster, err)
	}
	return unverified, nil
}

// isDuplicate reports whether an unverified head contains nothing new. Most messages arrive many times, and a signature
// check costs a hundred times more. A conflicting head is not a duplicate: it must be refused.
func (s *Store) isDuplicate(unverified *wire.Head) bool {
	stored := s.Head(unverified.Cluster)
	if stored == nil || !SameCluster(stored.Head, unverified) {
		return false
	}

	if v := part.VersionOf(unverified); v != stored.Version() {
		return v.Less(stored.Version())
	}
	return bytes.Equal(unverified.Root, stored.Root) && unverified.Heartbeat <= stored.Heartbeat
}

// isNewer reports whether a head should replace the stored head of a locked cluster. If the cluster was dropped as
// unreachable, its last head (forgotten) counts instead. It returns an error if the head contradicts the stored one.
func (s *Store) isNewer(current *state, h *part.Head) (bool, error) {
	if err := s.checkConflict(current, h); err != nil {
		return false, err
	}
	if s.denies(h.Head) { // the rules may have changed before the cluster was locked
		return false, nil
	}

	// A head of another cluster with the same name has passed checkConflict, so it takes over the name.
	stored := cmp.Or(current.head, current.forgotten)
	return stored == nil || !SameCluster(stored.Head, h.Head) || h.NewerThan(stored), nil
}

// Receive reads a part in chunks until io.EOF, and verifies each bucket as it completes. It returns the part for Adopt
// or, if the stream is interrupted, the partial result with the error. A bucket is a group of records with a hash of
// its own. base supplies the buckets that need not be sent.
func (s *Store) Receive(base *part.Part, next func() (*wire.PullResponse, error)) (*part.Head, *part.Part, error) {
	// The first chunk has the head.
	chunk, err := next()
	if err != nil {
		return nil, nil, err
	}
	unverified, err := s.parseHead(chunk.Head)
	if err != nil {
		return nil, nil, err
	}
	h, err := part.Verify(s.Identity, unverified, chunk.Head)
	if err != nil {
		return nil, nil, err
	}

	transfer, err := part.Receive(h, chunk, base, s.Limits.RecordBytes)
	if err != nil {
		return nil, nil, err
	}

	for {
		chunk, err := next()
		if errors.Is(err, io.EOF) {
			p, err := transfer.Finish()
			return h, p, err
		}
		if err != nil {
			return h, transfer.Partial(), err
		}
		if err := transfer.Add(chunk.Items); err != nil {
			return nil, nil, err
		}
	}
}

// Adopt commits a whole part from a pull or a snapshot. It returns Applied or Old.
func (s *Store) Adopt(h *part.Head, p *part.Part) (Outcome, error) {
	c, err := s.lockCluster(h.Cluster)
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

// Publish commits the local cluster's next version: from is the old part, and to the new one. For a heartbeat, both
// are nil. It fails if the cluster is retired, if a peer has delivered a newer head, or if from is no longer current.
func (s *Store) Publish(h *part.Head, from, to *part.Part) error {
	c, err := s.lockCluster(h.Cluster)
	if err != nil {
		return err
	}
	defer c.mu.Unlock()

	current := c.state.Load()
	isHeartbeat := to == nil
	lacksHead := isHeartbeat && current.head == nil
	hasOutdatedBase := !isHeartbeat && from != current.part
	switch {
	case current.head != nil && current.head.Retired && SameCluster(current.head.Head, h.Head):
		return ErrRetired
	case !h.NewerThan(current.head), lacksHead, hasOutdatedBase:
		return ErrDeposed
	case isHeartbeat:
		s.applyHeartbeat(c, h)
	default:
		s.commit(c, h, to)
	}

	s.MarkSeen(h.Cluster)
	return nil
}
