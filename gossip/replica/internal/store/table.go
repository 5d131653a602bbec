package store

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// The store keeps whole parts, encoded. The table, which DNS queries read, gets only a selection of each: the records
// that the import rules accept and that fit into memory. This file writes the difference between two selections.

// applyBatchSize is how many services are applied to the table at once. A batch delays other clusters' updates by some
// milliseconds; 100,000 services would take half a second.
const applyBatchSize = 1000

// overQuotaInterval is the minimum time between updates of a cluster that exceeds its quotas, because each compares all
// of its services.
const overQuotaInterval = 5 * time.Second

// applyToTable updates the table with the records of a locked cluster's part that the import rules accept.
func (s *Store) applyToTable(c *cluster, h *part.Head, to *part.Part) {
	if s.KeepLocal && s.isLocal(h.Cluster) && h.Items == 0 {
		return // a retirement has emptied the part, but local clients may still need its records
	}
	if h.Retired {
		s.removeFromTable(c, h.Cluster)
		return
	}

	// Reserve the memory before the table uses it, because other clusters may be applied at the same time.
	previous := c.state.Load()
	selection := s.selectAndReserve(c, h.Cluster, to)

	update := selection.Since(previous.selection, func(key string, why error) { s.reportOmission(h.Cluster, key, why) })
	s.fillMembers(h.Cluster, update.Services) // completes the endpoints of large local headless services
	if selection.LeftOut > 0 {
		s.Log.Debug("services are left out",
			"cluster", h.Cluster, "services", selection.LeftOut, "bytes", to.Bytes, "memory", to.Memory)
	}
	joined := s.applyInBatches(update, previous.head, h)

	memory := s.returnSavings(c, h.Cluster, to) // the table may need less than was reserved
	c.updateState(func(next *state) {
		next.selection = selection
		next.memory = memory
		next.throttledUntil = time.Time{}
		if selection.LeftOut > 0 {
			next.throttledUntil = time.Now().Add(overQuotaInterval)
		}
	})
	s.Joined(h.Cluster, joined)
}

// applyInBatches writes the update between two heads to the table, and returns the cluster's new names that other
// clusters already export. The table shows the old version until the last batch. from is nil for a new cluster.
func (s *Store) applyInBatches(update discovery.Update, from, to *part.Head) (joined []string) {
	var oldVersion discovery.Version
	if from != nil {
		oldVersion = from.Version()
	}

	for len(update.Services) > applyBatchSize {
		// The cluster's own record goes into the first batch, because its services have no gateways without it.
		batch := discovery.Update{Cluster: update.Cluster, Services: update.Services[:applyBatchSize]}
		joined = append(joined, s.Table.Apply(to.Cluster, batch, oldVersion)...)
		update.Cluster = nil
		update.Services = update.Services[applyBatchSize:]
	}
	return append(joined, s.Table.Apply(to.Cluster, update, to.Version())...)
}

// removeFromTable takes a locked cluster out of the table.
func (s *Store) removeFromTable(c *cluster, name string) {
	previous := c.state.Load()
	if !previous.isActive() {
		return
	}

	// Remove the records by their keys first. Otherwise Drop would scan the whole table for them.
	empty := part.Everything(name, part.Empty)
	removals := empty.Since(previous.selection, func(string, error) {})
	s.Table.Apply(name, removals, previous.head.Version())
	s.Table.Drop(name)

	c.updateState(func(next *state) {
		next.selection = empty
		next.memory = clusterMemory{}
	})
	s.memory.release(previous.memory)
}
