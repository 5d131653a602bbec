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
	// DefaultForget is how long a cluster may be unreachable before it is dropped: a day leaves time to repair what broke at
	// night.
	DefaultForget = 24 * time.Hour
	// MinForget is longer than any restart or failover takes.
	MinForget = 10 * time.Minute
	// sweepInterval is how soon after its time a cluster is dropped.
	sweepInterval = time.Minute
	// caRemovalGrace is how long a part stays after its CA was removed. Its cluster signs again as soon as it has a new
	// certificate, and Secrets take some minutes to reach all Pods.
	caRemovalGrace = 10 * time.Minute
)

// Sweeper drops clusters that are permanently gone. It is not safe for concurrent use.
type Sweeper struct {
	Store     *Store
	Forget    func() time.Duration      // how long a cluster may be unreachable
	GatewayUp func(cluster string) bool // reports whether one of its gateways is up
	// Partitioned is set if most clusters became unreachable at the same time, which means that the local cluster is
	// partitioned.
	Partitioned bool

	verifiedRoots any  // the roots with which all heads were verified
	hasUntrusted  bool // some heads no longer chain to a trusted CA
}

// Dropped is a cluster that is gone.
type Dropped struct {
	Cluster string
	Reason  string // silent, root or revoked, as in the metrics
}

// Run sweeps every minute, and immediately after a revocation, until ctx ends. It calls swept with each result.
func (w *Sweeper) Run(ctx context.Context, swept func(gone []Dropped)) {
	tick := time.Tick(sweepInterval)
	for generation := 0; ; {
		changed := w.Store.Identity.Changed()
		if now := w.Store.Identity.Ledger().Generation(); now != generation {
			generation = now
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
	now, forget := time.Now(), w.Forget()
	if roots := w.Store.Identity.Roots(); roots != w.verifiedRoots || w.hasUntrusted {
		w.verifiedRoots = roots
		for _, cluster := range w.dropUntrusted(now) {
			w.Store.Log.Warn("cluster dropped: its CA is no longer trusted", "event", "cluster-left", "cluster", cluster)
			gone = append(gone, Dropped{cluster, "root"})
		}
	}
	w.Store.reselect(func(now *state) bool { return now.selection.LeftOut > 0 }) // memory may have been freed
	was := w.Partitioned
	for _, cluster := range w.forgetUnreachable(now, forget) {
		w.Store.Log.Warn("cluster forgotten", "event", "cluster-left", "cluster", cluster, "silent_for", forget.String())
		gone = append(gone, Dropped{cluster, "silent"})
	}
	if w.Partitioned && !was {
		w.Store.Log.Warn("most remote clusters became unreachable together: assuming a network partition and keeping their records")
	}
	return gone
}

// forgetUnreachable forgets the clusters that have been unreachable for too long. It forgets none while the local cluster is the
// one that is cut off.
//
// With two clusters, no third one shows which is partitioned. The remote one is dropped if the local watchers see each
// other and none of its gateways is up. Its names are unusable then, and return with its next heartbeat.
func (w *Sweeper) forgetUnreachable(now time.Time, forget time.Duration) (gone []string) {
	var since []time.Duration
	connected := false
	for name, c := range w.Store.clusters.Range {
		age := now.Sub(c.lastActivity())
		if w.Store.isLocal(name) {
			connected = age < locality.SilentAfter
			continue
		}
		if h := c.state.Load().head; h == nil || h.Retired { // retired ones send no heartbeats
			continue
		}
		since = append(since, age)
		if age >= forget {
			gone = append(gone, name)
		}
	}
	was := w.Partitioned
	_, w.Partitioned = locality.Judge(since)
	if len(since) == 1 && len(gone) == 1 && connected && !w.GatewayUp(gone[0]) {
		w.Partitioned = false
	} else if w.Partitioned || was { // after a partition, some clusters are seen later than others
		return nil
	}
	gone = slices.DeleteFunc(gone, func(cluster string) bool { return !w.Store.Forget(cluster, now.Add(-forget)) })
	slices.Sort(gone)
	return gone
}

// lastActivity returns when a cluster's head came, or a message about it.
func (c *cluster) lastActivity() time.Time {
	at := c.state.Load().receivedAt
	if heard := c.lastSeen.Load(); heard != nil && heard.After(at) {
		return *heard
	}
	return at
}

// Forget drops a cluster and remembers its head, unless it was seen after since. It reports whether it did.
func (s *Store) Forget(cluster string, since time.Time) bool {
	c, err := s.lock(cluster)
	if err != nil {
		return false // not of a cluster that is there
	}
	defer c.mu.Unlock()
	last := c.state.Load().head
	if last == nil || c.lastActivity().After(since) {
		return false
	}
	s.drop(c, cluster)
	c.updateState(func(now *state) { now.forgotten = last })
	return true
}

// dropRevoked drops the parts that a revoked key has signed, because a thief may have written them. The local part stays.
func (w *Sweeper) dropRevoked() (gone []Dropped) {
	for _, revocation := range w.Store.Identity.Ledger().Revocations() {
		name := revocation.Cluster
		c, ok := w.Store.clusters.Load(name)
		if !ok || w.Store.isLocal(name) {
			continue
		}
		c.mu.Lock()
		now := c.state.Load()
		if w.isRevoked(now.forgotten) {
			c.updateState(func(next *state) { next.forgotten = nil })
		}
		if w.isRevoked(now.head) {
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
		_, err := part.Verify(w.Store.Identity, h.Head, h.Signed)
		c, busy := w.Store.lock(h.Cluster)
		if busy != nil {
			continue // not of a cluster that is there
		}
		switch was := c.state.Load(); {
		case was.head != h:
		case err == nil:
			c.updateState(func(next *state) { next.untrustedSince = time.Time{} })
		case !was.untrustedSince.IsZero() && now.Sub(was.untrustedSince) >= caRemovalGrace:
			w.Store.drop(c, h.Cluster)
			gone = append(gone, h.Cluster)
		default:
			w.hasUntrusted = true
			if was.untrustedSince.IsZero() {
				c.updateState(func(next *state) { next.untrustedSince = now })
			}
		}
		c.mu.Unlock()
	}
	return gone
}
