package publisher

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
)

// An epoch numbers a leader's term. Versions are ordered by epoch first, so a new leader's versions supersede whatever
// an earlier leader still sends.
//
// A twin is another cluster that declares our name and uid. Its epochs compete with ours, but the name belongs to the
// one with the better claim, normally the one that took it first: see twin.go.

// Epochs stores the highest epoch that this cluster ever published under. The watcher's source implements it.
type Epochs interface {
	// NextEpoch returns max(stored, atLeast) + 1 after it has stored it, by compare-and-swap where several processes
	// may ask.
	NextEpoch(ctx context.Context, atLeast uint64) (uint64, error)
}

// Term is implemented by [Epochs] whose term can end unnoticed: a process that was paused for longer than its Lease
// lasts still believes that it leads. Peers that know the next leader ignore what it publishes, because its epoch is
// lower. Holds protects the peers that do not know it yet.
type Term interface {
	// Holds reports whether the term may still last. It must not block.
	Holds() bool
}

var (
	// errNoEpochLeft means that the highest epoch that peers accept was signed with a key of the local cluster, which
	// must have been stolen.
	errNoEpochLeft = errors.New("no epoch is left above what was signed in this cluster's name; " +
		"see \"Revoke certificates\" in docs/security.md")

	// errExpired means that our term has ended, although ctx has not yet.
	errExpired = errors.New("leadership has expired")
)

// termExpired reports whether a term is known to be over.
func termExpired(epochs Epochs) bool {
	t, ok := epochs.(Term)
	return ok && !t.Holds()
}

// nextEpoch takes an epoch above all that the local cluster has used. The Unix time in milliseconds is a lower bound,
// in case the stored epoch was lost and no peer is reachable. A wrong clock cannot prevent publishing.
func (p *Publisher) nextEpoch(ctx context.Context, epochs Epochs) (uint64, error) {
	if termExpired(epochs) {
		return 0, errExpired // a new epoch would depose the rightful leader
	}

	// The stored epoch may be behind three others: a twin's (0 without one), the one in which we took the name
	// (Tenure), and that of our part's current head.
	highest := max(p.config.Name.twinEpoch(), p.config.Name.Tenure().Since)
	if h := p.config.Store.Head(p.cluster); h != nil {
		highest = max(highest, h.Epoch)
	}
	if highest >= part.MaxEpoch { // checked first, so that no invalid epoch is stored
		return 0, errNoEpochLeft
	}

	clock := uint64(max(time.Now().UnixMilli(), 0))
	epoch, err := epochs.NextEpoch(ctx, max(highest, clock))
	switch {
	case err != nil:
		return 0, err // its text already mentions the epoch
	case epoch > part.MaxEpoch:
		return 0, fmt.Errorf("%w: the store gave %d", errNoEpochLeft, epoch)
	case epoch <= highest:
		return 0, fmt.Errorf("epoch: the store gave %d, which is not above %d", epoch, highest)
	}
	return epoch, nil
}

// headOfEpoch returns the current head of our part if we may still publish under the given epoch.
// Any error ends the term, and Lead decides when to try another.
func (p *Publisher) headOfEpoch(epoch uint64) (*part.Head, error) {
	h := p.config.Store.Head(p.cluster)
	if h != nil && h.Retired && p.config.Store.Local().Owns(h) {
		return nil, store.ErrRetired // checked first, because a retirement changes the epoch too
	}
	if h == nil || h.Epoch != epoch {
		return nil, store.ErrDeposed // another local watcher has taken over
	}

	if err := p.config.Name.takenByTwin(); err != nil {
		return nil, err // the twin has the better claim, so we yield
	}
	if p.config.Name.twinEpoch() >= epoch {
		return nil, errOutranked // we keep the name, so Lead takes a higher epoch at once
	}
	return h, nil
}
