package publisher

import (
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/internal/model/liveness"
)

// Twins are clusters whose configurations declare the same name and uid, such as a blue and a green cluster that were
// built from one Git repository. Only one of them may publish. Their tenures, which say when each took the name, decide
// which has priority. If blue was first:
//
//   - Green publishes nothing while blue sends heartbeats.
//   - If the heartbeats stop, green takes over under a higher epoch.
//   - If blue returns, it takes a still higher epoch, and green stops.
//   - If an operator hands the name over to green (`isthmus retire`), blue stops, even if green fails later.

// twinRival is what is known of the local cluster's twin. Name.mu guards it.
type twinRival struct {
	rival // the conflict with the twin's latest head, and when that arrived

	// wasSeenAlive is set once the twin has sent a second head. A single one may be the last of a dead cluster.
	wasSeenAlive bool
}

// takenByTwin returns a *TakenError if the local cluster must leave its name to a twin.
func (n *Name) takenByTwin() error {
	twin := n.lastTwin()
	localHead := n.localHead()
	if !twin.isActive(localHead) {
		return nil // there is no twin, or it was retired
	}

	twinHead := twin.conflict.Head
	ours, theirs := n.Tenure(), store.TenureOf(twinHead.Head)
	if !theirs.HasPriorityOver(ours) {
		return nil
	}
	if ours.WasHandedTo(theirs) {
		return &TakenError{twin.conflict, "the name was handed over to that cluster, and returns only if that one is retired"}
	}

	// The twin has priority, but only while it is alive. A head that is older than ours does not prove that: any peer
	// can replay it, and a live twin would take an epoch above ours.
	isAlive := twinHead.NewerThan(localHead) && !liveness.IsSilent(time.Since(twin.seenAt))
	if !isAlive {
		return nil
	}
	remedy := fmt.Sprintf("this cluster takes over if that one is silent for %s, or is retired", liveness.SilentAfter)
	return &TakenError{twin.conflict, remedy}
}

// observeTwin notes a head that the store has refused because of a conflict between twins.
func (n *Name) observeTwin(conflict *store.ConflictError) {
	// The refused head can also be our own, if the store got the twin's head first.
	h := conflict.Head
	local := n.Store.Local()
	isFromTwin := h.Uid == local.UID && !local.Owns(h)
	if !isFromTwin || h.Retired {
		return
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	previous := n.twin.conflict
	if previous != nil && !h.NewerThan(previous.Head) {
		return // peers keep sending a cluster's last head, so this is no sign of life
	}

	n.twin.rival = rival{conflict: conflict, seenAt: time.Now()}
	n.twin.wasSeenAlive = previous != nil && store.SameCluster(previous.Head.Head, h.Head)
	n.Notify()
}

func (n *Name) lastTwin() twinRival {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.twin
}

// HasSeenTwinAlive reports whether a twin has published since this watcher first saw it.
func (n *Name) HasSeenTwinAlive() bool { return n.lastTwin().wasSeenAlive }

// twinEpoch returns the highest epoch that a twin is known to have used, or 0.
func (n *Name) twinEpoch() uint64 {
	if twin := n.lastTwin(); twin.conflict != nil {
		return twin.conflict.Head.Epoch
	}
	return 0
}
