package store

import (
	"cmp"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// Twins are clusters with the same name and the same declared uid, such as two that were built from one Git repository.
// Their heads differ in the instance: the uid that a cluster would have if it declared none. Epochs still order all
// their versions, and tenures decide which twin may publish.
//
// Epochs follow the Unix time in milliseconds, and each retirement adds RetireStep, which equals 34 years. So two
// epochs that are more than half a step apart reveal a retirement.

// Tenure is an instance's claim to its cluster's name.
type Tenure struct {
	Instance string
	Since    uint64 // the epoch in which the instance took the name; 0 if it never has
}

// TenureOf returns the claim of a head's publisher.
func TenureOf(w *wire.Head) Tenure {
	return Tenure{Instance: cmp.Or(w.Instance, w.Uid), Since: w.Tenure}
}

// Precedes reports whether t is the better claim. That is the older one, unless an operator has handed the name over
// since.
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

// WasHandedTo reports whether a retirement has ended t in favour of other. The distance of their epochs does not prove
// that: t may have begun after a retirement of which its cluster did not know. So t must also be earlier by the clock,
// which is what remains of an epoch without the RetireSteps.
func (t Tenure) WasHandedTo(other Tenure) bool {
	// The remainder is the time from t to other. If that is negative, it wraps around into the step's upper half.
	isEarlierByClock := (other.Since-t.Since)%RetireStep < RetireStep/2
	return t.Since != 0 && RetirementBetween(t.Since, other.Since) && isEarlierByClock
}

// RetirementBetween reports whether the name was retired between two of its epochs. Nothing else raises an epoch so
// far.
func RetirementBetween(earlier, later uint64) bool { return later > earlier+RetireStep/2 }

// areTwins reports whether two heads of one name come from twins. Older releases publish no tenure, and cannot be told
// apart.
func areTwins(a, b *wire.Head) bool {
	return a.Uid == b.Uid && a.Tenure != 0 && b.Tenure != 0 && TenureOf(a).Instance != TenureOf(b).Instance
}

// SameCluster reports whether two heads of one name come from the same cluster.
func SameCluster(a, b *wire.Head) bool { return a.Uid == b.Uid && !areTwins(a, b) }

// checkTwin refuses the head of a twin, unless it may replace the cluster whose part we have.
func checkTwin(current *state, h *part.Head) error {
	holder, twin := TenureOf(current.head.Head), TenureOf(h.Head)
	// lastSeen would not do: the twin's announcements renew it too.
	isSilent := time.Since(current.receivedAt) >= locality.SilentAfter
	mayReplace := isSilent || current.head.Retired || h.Retired || twin.Precedes(holder)
	if mayReplace && h.Epoch > current.head.Epoch {
		return nil
	}

	text := fmt.Sprintf("two clusters declare the same name and uid: %s is the instance %q, not %q",
		h.Cluster, Truncate(holder.Instance), Truncate(twin.Instance))
	return &ConflictError{Head: h, IsTwin: true, text: text}
}
