package store

import (
	"cmp"
	"time"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/internal/pkg/memlimit"
)

const (
	// largestShare is the part of the table's memory that one cluster may take, so that none can push out the others.
	largestShare = 4
	// smallestShare is the part that each cluster may take, also if the others leave nothing.
	smallestShare = 128
	// memoryPerEntry sizes the cache of records that are prepared for DNS answers: one for so many bytes of the table's
	// memory. With its routing decisions, an entry takes about half of that.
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

// SetImport changes the rules, and the table with them. A cluster that was denied before comes with its next
// announcement.
func (s *Store) SetImport(im *part.Import) {
	rules := *im
	rules.Cluster = cmp.Or(im.Cluster, s.Cluster())
	s.rules.Store(&rules)
	s.reselect(func(*state) bool { return true })
}

// reselect applies the import rules to remote parts again. The caller must not hold a cluster's lock.
func (s *Store) reselect(which func(*state) bool) {
	for name, c := range s.clusters.Range {
		if s.isLocal(name) {
			continue
		}
		c.mu.Lock()
		switch now := c.state.Load(); {
		case now.head == nil || now.head.Retired || !which(now):
		case !s.Accepts(name):
			s.drop(c, name)
		default:
			s.applyToTable(c, now.head, now.part)
		}
		c.mu.Unlock()
	}
}

// Select returns what is accepted of a cluster's part, and how much memory that takes. If the others leave too little,
// the services that were exported last are left out.
func (s *Store) Select(cluster string, p *part.Part) (chosen *part.Selection, takes int) {
	if s.isLocal(cluster) {
		return part.Everything(cluster, p), p.Memory
	}
	// The cluster is expected to save as much as before. Otherwise others could take what it needs for its next change.
	share := s.Limits.Memory - int(s.memoryUsed.Load()) + s.stateOf(cluster).memory
	share = max(min(share, s.Limits.Memory/largestShare), s.Limits.Memory/smallestShare)
	chosen = s.Import().Select(cluster, p, share)
	return chosen, max(chosen.Memory, p.Bytes)
}

// Budget returns that of the local cluster's part. The memory of its receivers is unknown, so it assumes the proportion in the chart:
// agents and name servers have half as much as this watcher, which is as much as its table has.
func (s *Store) Budget() budget.Budget {
	receiver := part.LimitsFor(s.Limits.Memory)
	return budget.New(receiver, receiver.Memory/largestShare)
}

// memoryWithoutLimit is assumed where nothing limits the process's memory.
const memoryWithoutLimit = 1 << 30

// DefaultLimits returns the limits of a process with this one's memory.
func DefaultLimits() part.Limits {
	memory := memlimit.Read()
	return part.LimitsFor(cmp.Or(memory.Go, memory.Usable(), memoryWithoutLimit))
}
