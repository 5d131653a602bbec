package publisher

import (
	"errors"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
)

// Twins are clusters that declare the same name and uid. They differ in their instance: the uid that each would have
// if it declared none. An instance's tenure, or claim, is the epoch in which it took the name. The older claim is the
// better one, unless a retirement (`isthmus retire`) has ended it.
//
// The twin with the better claim publishes, and keeps its epoch above the other's. The other one takes over only while
// the first sends no heartbeats.

// errOutranked means that a twin with the worse claim has used our epoch or a higher one, so peers may have its part.
var errOutranked = errors.New("a twin has published under a higher epoch")

// observeTwin notes a head of a twin. Only a newer one is a sign of life, because peers keep sending the last.
func (n *Name) observeTwin(conflict *store.ConflictError) {
	h := conflict.Head
	if local := n.Store.Local(); local.UID != h.Uid || local.Owns(h) || h.Retired {
		return // of two conflicting heads, the store may have refused our own
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	last := n.twin.conflict
	if last != nil && !h.NewerThan(last.Head) {
		return
	}

	hasAdvanced := last != nil && store.SameCluster(last.Head.Head, h.Head)
	n.twin = rival{conflict: conflict, seenAt: time.Now(), hasAdvanced: hasAdvanced}
	n.Notify()
}

func (n *Name) lastTwin() rival {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.twin
}

// HasSeenTwinAlive reports whether a twin has published since this watcher first saw it.
func (n *Name) HasSeenTwinAlive() bool { return n.lastTwin().hasAdvanced }

// twinEpoch returns the highest epoch that a twin is known to have used, or 0.
func (n *Name) twinEpoch() uint64 {
	if twin := n.lastTwin(); twin.conflict != nil {
		return twin.conflict.Head.Epoch
	}
	return 0
}

// takenByTwin returns a *TakenError if the local cluster must leave its name to a twin.
func (n *Name) takenByTwin() error {
	twin := n.lastTwin()
	own := n.head()
	if !twin.isCurrent(own) {
		return nil
	}

	ours, theirs := n.Tenure(), store.TenureOf(twin.conflict.Head.Head)
	if !theirs.HasPriorityOver(ours) {
		return nil
	}
	if ours.WasHandedTo(theirs) {
		return &TakenError{twin.conflict, "the name was handed over to that cluster, and returns only if that one is retired"}
	}

	// Any member can replay the heads of a dead twin. A live one takes an epoch above ours.
	isReplaced := !twin.conflict.Head.NewerThan(own)
	if isReplaced || time.Since(twin.seenAt) >= locality.SilentAfter {
		return nil
	}
	remedy := fmt.Sprintf("this cluster takes over if that one is silent for %s, or is retired", locality.SilentAfter)
	return &TakenError{twin.conflict, remedy}
}

// Tenure returns the local cluster's claim to its name, which must be stored: a cluster that returns after an outage
// finds only its twin's head. Until [Name.Claim] has set the local uid, it returns what RestoreTenure was given.
func (n *Name) Tenure() store.Tenure {
	local := n.Store.Local()
	h := n.head()
	if h != nil && local.Owns(h) {
		n.RestoreTenure(store.TenureOf(h.Head))
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isForeign(n.tenure) {
		return store.Tenure{}
	}
	return n.tenure
}

// RestoreTenure merges a stored claim. An instance's later claim replaces its earlier one.
func (n *Name) RestoreTenure(t store.Tenure) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.isForeign(t) {
		return
	}
	if t.Since > n.tenure.Since || n.isForeign(n.tenure) {
		n.tenure = t
	}
}

// isForeign reports whether a claim is another instance's, as in a backup that was restored to a new cluster.
func (n *Name) isForeign(t store.Tenure) bool {
	local := n.Store.Local()
	return local.UID != "" && t.Instance != local.InstanceID()
}

// tenureIn returns the tenure for the heads of an epoch. A retirement ends all earlier claims.
func (n *Name) tenureIn(epoch uint64) uint64 {
	since := n.Tenure().Since
	if since == 0 || store.RetirementBetween(since, epoch) {
		return epoch
	}
	return since
}
