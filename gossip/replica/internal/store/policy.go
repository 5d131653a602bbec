package store

import (
	"cmp"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/memlimit"
)

// This file decides which records of a remote part enter the table: those that the import rules (`import` in
// watcher.yaml) accept, as far as they fit into the cluster's share of Limits.Memory, the table's memory.

const (
	// largestShare limits a cluster to 1/4 of the table's memory, so that it cannot push out the others.
	largestShare = 4

	// smallestShare grants a cluster 1/128 of the table's memory, even if the others have used it up.
	smallestShare = 128

	// memoryPerEntry sizes the cache of records that are prepared for DNS answers: one entry for this many bytes of the
	// table's memory. With its routing decisions, an entry takes about half of that.
	memoryPerEntry = 1536

	// overQuotaInterval is the minimum time between updates of a cluster that exceeds its quotas, because each compares
	// all of its services.
	overQuotaInterval = 5 * time.Second
)

// Import returns the active rules.
func (s *Store) Import() *part.Import { return s.rules.Load() }

// Accepts reports whether the rules accept anything of a cluster.
func (s *Store) Accepts(cluster string) bool {
	return s.isLocal(cluster) || s.Import().Accepts(cluster)
}

// denies reports whether the import rules refuse a head. They never refuse a retirement.
func (s *Store) denies(h *wire.Head) bool { return !s.Accepts(h.Cluster) && !h.Retired }

// SetImport replaces the import rules, and applies them to the table. A cluster that is no longer denied appears with
// its next announcement.
func (s *Store) SetImport(im *part.Import) {
	rules := *im
	rules.Cluster = cmp.Or(im.Cluster, s.Cluster())
	s.rules.Store(&rules)
	s.reselect(func(*state) bool { return true })
}

// reselect applies the import rules to remote parts again. The caller must not hold a cluster's lock.
func (s *Store) reselect(isAffected func(*state) bool) {
	for name, c := range s.clusters.Range {
		if s.isLocal(name) {
			continue
		}

		c.mu.Lock()
		if current := c.state.Load(); current.isActive() && isAffected(current) {
			if s.Accepts(name) {
				s.applyToTable(c, current.head, current.part)
			} else {
				s.drop(c, name)
			}
		}
		c.mu.Unlock()
	}
}

// Select returns the accepted records of a cluster's part, and the bytes of memory that they take. If other clusters
// leave too little memory, the most recently exported services are left out.
func (s *Store) Select(cluster string, p *part.Part) (chosen *part.Selection, takes int) {
	if s.isLocal(cluster) {
		return part.Everything(cluster, p), p.Memory
	}

	// memoryUsed counts each cluster's reservation, minus what deduplication and compression have saved. This
	// cluster's whole reservation counts as available, on the assumption that it saves as much as before. Otherwise
	// other clusters could take the memory that its next change needs.
	available := s.Limits.Memory - int(s.memoryUsed.Load()) + s.stateOf(cluster).reservedBytes
	share := max(min(available, s.Limits.Memory/largestShare), s.Limits.Memory/smallestShare)
	chosen = s.Import().Select(cluster, p, share)
	return chosen, max(chosen.Memory, p.Bytes)
}

// Budget returns how much the local cluster may publish. The memory of its receivers is unknown, so it assumes the
// chart's proportions: an agent or a name server has half as much as a watcher.
func (s *Store) Budget() budget.Budget {
	// Limits.Memory, the table's share, is half of this watcher's memory, and so stands for all of a receiver's.
	receiver := part.LimitsFor(s.Limits.Memory)
	return budget.New(receiver, receiver.Memory/largestShare)
}

// memoryWithoutLimit is assumed where nothing limits the process's memory.
const memoryWithoutLimit = 1 << 30

// DefaultLimits derives the limits from the memory that this process may use.
func DefaultLimits() part.Limits {
	memory := memlimit.Read()
	return part.LimitsFor(cmp.Or(memory.Go, memory.Usable(), memoryWithoutLimit))
}
