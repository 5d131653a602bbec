package store

import (
	"cmp"
	"sync"
	"sync/atomic"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/budget"
	"github.com/isthmus-dns/isthmus/internal/pkg/memlimit"
)

// The records of all clusters must fit into Limits.Memory. How much a part takes is known only once it is in the table,
// which deduplicates records. So a cluster first reserves the most that it can need, and afterwards returns what it has
// saved: one that reserves 10 MB and saves 4 MB counts as using 6 MB.

const (
	// maxQuotaDivisor limits a cluster to 1/4 of the memory, so that it cannot push out the others.
	maxQuotaDivisor = 4

	// minQuotaDivisor grants a cluster 1/128 of the memory, even if the others have used it up.
	minQuotaDivisor = 128
)

// totalMemory counts the memory of all clusters.
type totalMemory struct {
	reserving sync.Mutex   // keeps two clusters from reserving the same free memory
	used      atomic.Int64 // reserved minus saved bytes, summed over all clusters
}

// clusterMemory counts the memory of one cluster, in bytes.
type clusterMemory struct {
	reserved int // the most that its part and its records in the table can need
	saved    int // how much of that is not needed, because of deduplication and compression
}

// selectAndReserve chooses the records of a locked cluster's new part that enter the table, and replaces the cluster's
// reservation with one for them.
func (s *Store) selectAndReserve(c *cluster, name string, p *part.Part) *part.Selection {
	previous := c.state.Load().memory
	s.memory.reserving.Lock()
	defer s.memory.reserving.Unlock()

	selection, reserved := s.Select(name, p)
	c.updateState(func(next *state) { next.memory.reserved = reserved })
	s.memory.used.Add(int64(reserved - previous.reserved))
	return selection
}

// Select returns the records of a cluster's part that the import rules accept, and the most memory that they can need.
// If other clusters leave too little memory, the most recently exported services are left out.
func (s *Store) Select(cluster string, p *part.Part) (chosen *part.Selection, maxBytes int) {
	if s.isLocal(cluster) {
		return part.Everything(cluster, p), p.Memory
	}

	// The cluster may reuse its whole reservation, including the savings that it has returned, because it will probably
	// save as much again. Otherwise other clusters could take the memory that its next change needs.
	free := s.Limits.Memory - int(s.memory.used.Load())
	available := free + s.stateOf(cluster).memory.reserved
	quota := max(min(available, s.Limits.Memory/maxQuotaDivisor), s.Limits.Memory/minQuotaDivisor)

	chosen = s.Import().Select(cluster, p, quota)
	return chosen, max(chosen.Memory, p.Bytes)
}

// returnSavings frees the reserved memory that a locked cluster does not need, now that its part is in the table. The
// caller stores the result in the cluster's state.
func (s *Store) returnSavings(c *cluster, name string, p *part.Part) clusterMemory {
	previous := c.state.Load().memory
	byDeduplication, byCompression := s.Table.Saved(name), p.Saved

	// The compressed part stays in memory, however much the table has saved.
	compressedSize := p.Bytes - byCompression
	saved := min(byDeduplication+byCompression, previous.reserved-compressedSize)

	s.memory.used.Add(int64(previous.saved - saved)) // the new savings replace those of the previous version
	return clusterMemory{reserved: previous.reserved, saved: saved}
}

// release frees the memory of a cluster that has left the table.
func (t *totalMemory) release(m clusterMemory) { t.used.Add(-int64(m.reserved - m.saved)) }

// Budget returns how much the local cluster may publish, so that remote clusters have the memory for it.
func (s *Store) Budget() budget.Budget {
	// Their memory is unknown. The Helm chart gives an agent or a name server half as much as a watcher, and
	// Limits.Memory is also half of this watcher's memory.
	receiverMemory := s.Limits.Memory
	receiverLimits := part.LimitsFor(receiverMemory)
	return budget.New(receiverLimits, receiverLimits.Memory/maxQuotaDivisor)
}

// memoryWithoutLimit is assumed where nothing limits the process's memory.
const memoryWithoutLimit = 1 << 30

// DefaultLimits derives the limits from the memory that this process may use.
func DefaultLimits() part.Limits {
	memory := memlimit.Read()
	return part.LimitsFor(cmp.Or(memory.Go, memory.Usable(), memoryWithoutLimit))
}
