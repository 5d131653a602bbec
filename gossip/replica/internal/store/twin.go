package store

import (
	"cmp"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// Twins are clusters with one name and one declared uid, such as two that were built from the same Git repository. Their heads
// differ in the instance. Epochs still order all their versions, and tenures decide which twin may publish.

// Tenure is an instance's claim to its cluster's name.
type Tenure struct {
	Instance string
	Since    uint64 // the epoch in which it took the name; 0: it never had it
}

// TenureOf returns the claim of a head's publisher.
func TenureOf(w *wire.Head) Tenure {
	return Tenure{Instance: cmp.Or(w.Instance, w.Uid), Since: w.Tenure}
}

// Precedes reports whether t is the better claim. That is the older one, unless an operator has handed the name over since.
func (t Tenure) Precedes(other Tenure) bool {
	switch {
	case other.Since == 0, RetirementBetween(other.Since, t.Since):
		return true
	case RetirementBetween(t.Since, other.Since):
		return false
	case t.Since != other.Since:
		return t.Since < other.Since
	}
	return t.Instance < other.Instance
}

// WasHandedTo reports whether a retirement has ended t in favour of other. A cluster that has published without knowing of an
// earlier retirement is below it too, but its epochs are later by the clock.
func (t Tenure) WasHandedTo(other Tenure) bool {
	isEarlierByClock := (other.Since-t.Since)%RetireStep < RetireStep/2
	return t.Since != 0 && RetirementBetween(t.Since, other.Since) && isEarlierByClock
}

// RetirementBetween reports whether the name was retired between two of its epochs. Nothing else raises an epoch so far.
func RetirementBetween(earlier, later uint64) bool { return later > earlier+RetireStep/2 }

// areTwins reports whether two heads of one name come from twins. Older releases publish no tenure, and cannot be told apart.
func areTwins(a, b *wire.Head) bool {
	return a.Uid == b.Uid && a.Tenure != 0 && b.Tenure != 0 && TenureOf(a).Instance != TenureOf(b).Instance
}

// SameCluster reports whether two heads of one name come from the same cluster.
func SameCluster(a, b *wire.Head) bool { return a.Uid == b.Uid && !areTwins(a, b) }

// ConflictError refuses a verified head because another cluster has the same name. It wraps ErrCloned.
type ConflictError struct {
	Head   *part.Head
	IsTwin bool
	text   string
}

func (e *ConflictError) Error() string { return e.text }

func (e *ConflictError) Unwrap() error { return ErrCloned }

// localConflict refuses a head that has the local cluster's name, but comes from another cluster.
func localConflict(h *part.Head, local Claim) error {
	if h.Uid != local.UID {
		return &ConflictError{Head: h, text: fmt.Sprintf("%v: %s has uid %q, ours is %q", ErrCloned, h.Cluster, Truncate(h.Uid), local.UID)}
	}

	text := fmt.Sprintf("cluster name is taken by a cluster that declares the same uid: %s is the instance %q, ours is %q",
		h.Cluster, Truncate(TenureOf(h.Head).Instance), local.InstanceID())
	return &ConflictError{Head: h, IsTwin: true, text: text}
}

// checkTwin refuses the head of a twin, unless it may replace the cluster whose part we have.
func checkTwin(now *state, h *part.Head) error {
	holder, twin := TenureOf(now.head.Head), TenureOf(h.Head)
	// lastSeen would not do: the twin's announcements renew it too.
	isSilent := time.Since(now.receivedAt) >= locality.SilentAfter
	mayReplace := isSilent || now.head.Retired || h.Retired || twin.Precedes(holder)
	if mayReplace && h.Epoch > now.head.Epoch {
		return nil
	}

	text := fmt.Sprintf("two clusters declare the same name and uid: %s is the instance %q, not %q",
		h.Cluster, Truncate(holder.Instance), Truncate(twin.Instance))
	return &ConflictError{Head: h, IsTwin: true, text: text}
}
