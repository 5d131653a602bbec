package store

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/internal/model/ledger"
)

const (
	// DefaultForget is how long a cluster may be unreachable before it is dropped: a day leaves time to repair what
	// broke at night.
	DefaultForget = 24 * time.Hour

	// MinForget is longer than any restart or failover takes.
	MinForget = 10 * time.Minute

	// sweepInterval is the longest that an expired cluster waits to be dropped.
	sweepInterval = time.Minute

	// caRemovalGrace is how long a part stays after its CA was removed. Its cluster signs again as soon as it has a new
	// certificate, and Secrets take some minutes to reach all Pods.
	caRemovalGrace = 10 * time.Minute
)

// Sweeper drops clusters that are permanently gone. Each watcher and agent runs one. It is not safe for concurrent use.
type Sweeper struct {
	Store     *Store
	Forget    func() time.Duration      // how long a cluster may be unreachable
	GatewayUp func(cluster string) bool // reports whether one of its gateways is up
	// Partitioned is set if most clusters became unreachable at the same time, which means that the local cluster is
	// partitioned.
	Partitioned bool

	verifiedCAs  any  // the CA bundle with which all heads were last verified
	hasUntrusted bool // some heads no longer chain to a trusted CA
}

// Dropped is a cluster that is gone.
type Dropped struct {
	Cluster string
	Reason  string // the metric label: silent (unreachable), root (its CA was removed) or revoked
}

// Run sweeps every minute, and immediately after a revocation, until ctx ends. It calls swept with each result.
func (w *Sweeper) Run(ctx context.Context, swept func(gone []Dropped)) {
	tick := time.Tick(sweepInterval)
	generation := 0 // of the revocations that have been applied
	for {
		// Subscribe before reading the ledger, so that no revocation is missed.
		changed := w.Store.Identity.Changed()
		if latest := w.Store.Identity.Ledger().Generation(); latest != generation {
			generation = latest
			swept(w.dropRevoked())
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-tick:
			swept(w.Sweep())
		}
	}
}

// Sweep drops the clusters that have been unreachable for too long, and those whose CA was removed from the bundle.
func (w *Sweeper) Sweep() (gone []Dropped) {
	now := time.Now()
	forget := w.Forget()

	if roots := w.Store.Identity.Roots(); roots != w.verifiedCAs || w.hasUntrusted {
		w.verifiedCAs = roots
		for _, cluster := range w.dropUntrusted(now) {
			w.Store.Log.Warn("cluster dropped: its CA is no longer trusted", "event", "cluster-left", "cluster", cluster)
			gone = append(gone, Dropped{cluster, "root"})
		}
	}

	// Memory may have become free for services that were left out.
	w.Store.reselect(func(st *state) bool { return st.selection.LeftOut > 0 })

	wasPartitioned := w.Partitioned
	for _, cluster := range w.forgetUnreachable(now, forget) {
		w.Store.Log.Warn("cluster forgotten", "event", "cluster-left", "cluster", cluster, "silent_for", forget.String())
		gone = append(gone, Dropped{cluster, "silent"})
	}
	if w.Partitioned && !wasPartitioned {
		w.Store.Log.Warn("most remote clusters became unreachable together: assuming a network partition and keeping their records")
	}
	return gone
}

// forgetUnreachable forgets the clusters that have been unreachable for too long. It forgets none while the local
// cluster is the one that is cut off.
//
// With two clusters, no third one shows which is partitioned. The remote one is dropped if the local watchers see each
// other and none of its gateways is up. Its names are unusable then, and return with its next heartbeat.
func (w *Sweeper) forgetUnreachable(now time.Time, forget time.Duration) (gone []string) {
	var ages []time.Duration // for each active remote cluster, the time since its last activity
	seesLocalLeader := false
	for name, c := range w.Store.clusters.Range {
		age := now.Sub(c.lastActivity())
		if w.Store.isLocal(name) {
			seesLocalLeader = age < locality.SilentAfter
			continue
		}
		if !c.state.Load().isActive() { // retired clusters send no heartbeats
			continue
		}

		ages = append(ages, age)
		if age >= forget {
			gone = append(gone, name)
		}
	}

	wasPartitioned := w.Partitioned
	_, w.Partitioned = locality.Judge(ages) // whether most remote clusters became unreachable together
	isOnlyRemoteDead := len(ages) == 1 && len(gone) == 1 && seesLocalLeader && !w.GatewayUp(gone[0])
	if isOnlyRemoteDead {
		w.Partitioned = false
	} else if w.Partitioned || wasPartitioned {
		// Skip the first sweep after a partition too, because some clusters are seen again later than others.
		return nil
	}

	// Forget checks again under the cluster's lock, and keeps a cluster that was seen meanwhile.
	gone = slices.DeleteFunc(gone, func(cluster string) bool { return !w.Store.Forget(cluster, now.Add(-forget)) })
	slices.Sort(gone)
	return gone
}

// lastActivity returns when a cluster's head or its last message arrived, whichever is later.
func (c *cluster) lastActivity() time.Time {
	at := c.state.Load().receivedAt
	if heard := c.lastSeen.Load(); heard != nil && heard.After(at) {
		return *heard
	}
	return at
}

// Forget drops a cluster and remembers its head, unless it was seen after since. It reports whether it did.
func (s *Store) Forget(cluster string, since time.Time) bool {
	c, err := s.lockCluster(cluster)
	if err != nil {
		return false // the cluster is unknown
	}
	defer c.mu.Unlock()

	last := c.state.Load().head
	if last == nil || c.lastActivity().After(since) {
		return false
	}

	s.drop(c, cluster)
	c.updateState(func(next *state) { next.forgotten = last })
	return true
}

// dropRevoked drops the parts that a revoked key has signed, because a thief may have written them. The local part
// stays.
func (w *Sweeper) dropRevoked() (gone []Dropped) {
	for _, revocation := range w.Store.Identity.Ledger().Revocations() {
		name := revocation.Cluster
		c, ok := w.Store.clusters.Load(name)
		if !ok || w.Store.isLocal(name) {
			continue
		}

		c.mu.Lock()
		current := c.state.Load()
		if w.isRevoked(current.forgotten) { // a thief's head must not keep the real cluster's heads out
			c.updateState(func(next *state) { next.forgotten = nil })
		}
		if w.isRevoked(current.head) {
			w.Store.drop(c, name)
			w.Store.Log.Warn("cluster dropped: its certificate was revoked", "event", "cluster-left", "cluster", name)
			gone = append(gone, Dropped{name, "revoked"})
		}
		c.mu.Unlock()
	}
	return gone
}

func (w *Sweeper) isRevoked(h *part.Head) bool {
	if h == nil {
		return false
	}
	_, err := part.Verify(w.Store.Identity, h.Head, h.Signed)
	return errors.Is(err, ledger.ErrRevoked)
}

// dropUntrusted drops the remote parts whose CA was removed from the bundle, for example after a key theft. It waits
// for caRemovalGrace, so that their clusters can sign with a new certificate.
func (w *Sweeper) dropUntrusted(now time.Time) (gone []string) {
	w.hasUntrusted = false
	for _, h := range w.Store.Heads() {
		if w.Store.isLocal(h.Cluster) {
			continue
		}

		_, verifyErr := part.Verify(w.Store.Identity, h.Head, h.Signed)
		c, err := w.Store.lockCluster(h.Cluster)
		if err != nil {
			continue // the cluster is unknown
		}

		switch current := c.state.Load(); {
		case current.head != h: // the head was replaced or dropped meanwhile
		case verifyErr == nil:
			c.updateState(func(next *state) { next.untrustedSince = time.Time{} })
		case current.untrustedSince.IsZero(): // the grace period starts
			w.hasUntrusted = true
			c.updateState(func(next *state) { next.untrustedSince = now })
		case now.Sub(current.untrustedSince) < caRemovalGrace:
			w.hasUntrusted = true
		default:
			w.Store.drop(c, h.Cluster)
			gone = append(gone, h.Cluster)
		}
		c.mu.Unlock()
	}
	return gone
}
