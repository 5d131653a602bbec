package store

import (
	"bytes"
	"cmp"
	"fmt"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// A name belongs to one cluster at a time, which its uid identifies. Another cluster may take the name after a
// retirement (`isthmus retire`). Twins are clusters that declare the same name and uid. They differ only in their
// instance: the uid that each would have without that declaration, such as that of its kube-system namespace.
// A head's tenure is the epoch since which its instance has had the name (twin.go).

// RetireStep is how far a retirement is above the last epoch. Epochs follow the Unix time in milliseconds, so watchers
// that missed the retirement stay below it for 34 years. part.MaxEpoch allows four million retirements.
const RetireStep = 1 << 40

// checkConflict refuses a head that contradicts the stored one or the local [Claim], or adds one cluster too many.
func (s *Store) checkConflict(current *state, h *part.Head) error {
	stored := current.head
	hasLocalName := s.isLocal(h.Cluster)

	// Another cluster must not use the local name, but the name's previous holder may be retired.
	if local := s.Local(); hasLocalName && local.UID != "" && !local.Owns(h) && !h.Retired {
		return localConflict(h, local)
	}

	addsCluster := !h.Retired && !current.isActive()
	if addsCluster && s.clusters.Size() >= s.Limits.Clusters && s.countActive() >= s.Limits.Clusters {
		return fmt.Errorf("cluster %s: %w", h.Cluster, ErrTooMany)
	}

	switch {
	case stored == nil:
		return nil
	case SameCluster(stored.Head, h.Head):
		if stored.Version() == h.Version() && !bytes.Equal(stored.Root, h.Root) {
			return fmt.Errorf("cluster %s: epoch %d seq %d: %w", h.Cluster, h.Epoch, h.Seq, ErrEquivocation)
		}
		return nil
	case s.FollowsWatcher:
		return nil // the agent's watcher has chosen between the two clusters
	case areTwins(stored.Head, h.Head):
		return checkTwin(current, h)
	}
	return s.checkSuccessor(stored, h)
}

// checkSuccessor refuses a head with another uid than the stored one, unless a retirement has freed the name.
func (s *Store) checkSuccessor(stored, h *part.Head) error {
	switch {
	case stored.Retired && h.Epoch > stored.Epoch:
		return nil // the name is free
	case h.Epoch >= stored.Epoch+RetireStep:
		return nil // the name was retired while we were cut off
	case s.isLocal(h.Cluster) && h.Retired && !s.Local().Owns(h) && h.Epoch > stored.Epoch:
		return nil // we published before we learned of the previous holder's retirement
	case stored.Retired:
		return fmt.Errorf("cluster %s: uid %q under epoch %d: %w", h.Cluster, Truncate(h.Uid), h.Epoch, ErrRetired)
	}
	return fmt.Errorf("%w: %s has uid %q, the new one %q", ErrCloned, h.Cluster, Truncate(stored.Uid), Truncate(h.Uid))
}

// countActive returns how many clusters there are without the retired ones.
func (s *Store) countActive() (n int) {
	for _, c := range s.clusters.Range {
		if c.state.Load().isActive() {
			n++
		}
	}
	return n
}

// ConflictError refuses a verified head because another cluster has the same name. It wraps ErrCloned.
type ConflictError struct {
	Head   *part.Head
	IsTwin bool // the other cluster has the same uid too
	text   string
}

func (e *ConflictError) Error() string { return e.text }

func (e *ConflictError) Unwrap() error { return ErrCloned }

// localConflict refuses a head that has the local cluster's name, but comes from another cluster.
func localConflict(h *part.Head, local Claim) error {
	if h.Uid != local.UID {
		text := fmt.Sprintf("%v: %s has uid %q, ours is %q", ErrCloned, h.Cluster, Truncate(h.Uid), local.UID)
		return &ConflictError{Head: h, text: text}
	}

	text := fmt.Sprintf("cluster name is taken by a cluster that declares the same uid: %s is the instance %q, ours is %q",
		h.Cluster, Truncate(TenureOf(h.Head).Instance), local.InstanceID())
	return &ConflictError{Head: h, IsTwin: true, text: text}
}

// Claim distinguishes the local cluster from others with the same name. The fields are those of discovery.Cluster.
type Claim struct{ UID, Instance string }

// InstanceID returns what distinguishes the cluster from its twins.
func (c Claim) InstanceID() string { return cmp.Or(c.Instance, c.UID) }

// Owns reports whether a head with the local name comes from the claiming cluster. Heads of older releases have no
// tenure, so only their uid is compared.
func (c Claim) Owns(h *part.Head) bool {
	return h.Uid == c.UID && (h.Tenure == 0 || TenureOf(h.Head).Instance == c.InstanceID())
}

// Claim identifies the local cluster. If the part stored under its name belongs to another cluster, Claim drops that
// part and returns the conflict.
func (s *Store) Claim(local Claim) error {
	s.local.Store(&local)
	c, err := s.lockCluster(s.Cluster())
	if err != nil {
		return err
	}
	defer c.mu.Unlock()

	current := c.state.Load()
	if current.head == nil {
		return nil
	}
	if err = s.checkConflict(current, current.head); err != nil {
		s.drop(c, s.Cluster())
	}
	return err
}

// Local returns the local cluster's claim, or the zero value before [Store.Claim].
func (s *Store) Local() Claim { return ptr.Deref(s.local.Load(), Claim{}) }
