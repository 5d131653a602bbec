package publisher

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
)

// Name tracks whether the local cluster's name belongs to it, or to a rival: a clone, which has another uid, or a twin,
// which has the same uid (twin.go).
//
// Of two clones, the first keeps the name, because all other clusters refuse heads with another uid. A watcher of the
// second receives the first one's head from its peers, and then publishes nothing until that cluster is retired or
// forgotten. If it had published before it met its peers, it continues for its own agents.
type Name struct {
	Store   *store.Store
	File    string // the watcher's configuration, for errors that say how to retire a cluster
	UIDLost string // the remedy if remote clusters know the local one under a lost uid; "" on Kubernetes

	// Signal fires when the local part, its uid or a twin changes, and when the watcher's startup progresses.
	discovery.Signal

	mu     sync.Mutex
	clone  rival        // a cluster with another uid
	twin   rival        // a cluster with the same uid
	tenure store.Tenure // since which epoch the local cluster has had the name
}

// rival is another cluster that publishes under the local cluster's name. The zero value is none.
type rival struct {
	conflict *store.ConflictError // has the rival's latest head
	seenAt   time.Time
	// hasAdvanced is set once a twin has sent a second head. A single one may be the last of a dead cluster.
	hasAdvanced bool
}

// isCurrent reports whether there is a rival that no retirement has ended. own is the head of the local part, or nil.
func (r rival) isCurrent(own *part.Head) bool {
	return r.conflict != nil && (own == nil || !store.RetirementBetween(r.conflict.Head.Epoch, own.Epoch))
}

// cloneTTL is how long a cluster with another uid counts after peers last sent its head.
const cloneTTL = time.Minute

// Claim tells the store the local cluster's uid and instance, from the record that the source has read.
func (n *Name) Claim(c *discovery.Cluster) {
	if n.Store.Local().UID != "" {
		return // a cluster does not change its uid
	}

	err := n.Store.SetLocal(store.ClusterID{UID: c.UID, Instance: c.Instance})
	if conflict, ok := errors.AsType[*store.ConflictError](err); ok {
		n.ReportConflict(conflict)
	}
	n.Notify()
}

// ReportConflict notes that another cluster publishes under our name.
func (n *Name) ReportConflict(conflict *store.ConflictError) {
	if conflict.IsTwin {
		n.observeTwin(conflict)
		return
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.clone = rival{conflict: conflict, seenAt: time.Now()}
}

// head returns the head of the local part, or nil.
func (n *Name) head() *part.Head { return n.Store.Head(n.Store.Cluster()) }

// Holds reports whether the store has a part under the local name that is not retired.
func (n *Name) Holds() bool {
	h := n.head()
	return h != nil && !h.Retired
}

// TakenError says that the local cluster's name belongs to another cluster.
type TakenError struct {
	*store.ConflictError
	remedy string
}

func (e *TakenError) Error() string { return e.ConflictError.Error() + "; " + e.remedy }

// Taken returns a *TakenError if our name belongs to another cluster.
func (n *Name) Taken() error { return cmp.Or(n.takenByTwin(), n.takenByClone()) }

// takenByClone returns a *TakenError if peers have recently sent the head of a clone.
func (n *Name) takenByClone() error {
	n.mu.Lock()
	clone := n.clone
	n.mu.Unlock()
	if !clone.isCurrent(n.head()) || time.Since(clone.seenAt) > cloneTTL {
		return nil
	}

	retireFlag := "-c " + n.File
	if n.UIDLost == "" { // on Kubernetes, where a handover cannot hit the wrong cluster
		retireFlag = "--context THIS_CLUSTER"
	}
	const remedy = "if that cluster is permanently gone, run `isthmus retire %s %s`; if it is not, give this cluster another name%s"
	return &TakenError{clone.conflict, fmt.Sprintf(remedy, n.Store.Cluster(), retireFlag, n.UIDLost)}
}

// Holder returns the latest head of the rival that has taken our name, or nil if none has.
func (n *Name) Holder() *part.Head {
	if taken, ok := errors.AsType[*TakenError](n.Taken()); ok {
		return taken.Head
	}
	return nil
}

// Retired returns an error that wraps store.ErrRetired if we are the cluster that was retired.
func (n *Name) Retired() error {
	h := n.head()
	if h == nil || !h.Retired || !n.Store.Local().Owns(h) {
		return nil
	}
	return fmt.Errorf("cluster %s was retired (epoch %d) and publishes no more; to bring it back, run `isthmus retire %s --undo -c %s`: %w",
		n.Store.Cluster(), h.Epoch, n.Store.Cluster(), n.File, store.ErrRetired)
}

// checkFree returns why no term may begin, or nil.
func (n *Name) checkFree() error {
	if n.Holds() {
		// We have published before. Continuing is harmless if a clone has the name, because peers refuse our heads.
		// If a twin has it, watchers of older releases would accept our heads instead of the twin's.
		return n.takenByTwin()
	}
	return cmp.Or(n.Taken(), n.Retired())
}
