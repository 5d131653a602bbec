package store

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// commit creates a part a locked cluster's current one, here and in the table. A retired cluster leaves the table.
func (s *Store) commit(c *cluster, h *part.Head, to *part.Part) {
	was := c.state.Load()
	logCommit(s.Log, h, was.part, to)
	logRetirement(s.Log, h, was.head)
	if was.head == nil && !h.Retired && s.Table.Loaded() && !s.isLocal(h.Cluster) { // before, all are new to this process
		s.Log.Info("cluster joined", "event", "cluster-joined", "cluster", h.Cluster, "uid", Truncate(h.Uid))
	}
	s.applyToTable(c, h, to)
	c.updateState(func(now *state) {
		if was.head != nil && was.head.Version() != h.Version() && h.Published > 0 { // the first version may be old
			now.delay = max(time.Since(time.UnixMilli(h.Published)), time.Nanosecond)
		}
		now.part = to
		now.setHead(h)
	})
	s.Committed(Commit{h, was.head, was.part, to})
}

// applyHeartbeat applies a locked cluster's heartbeat. Agents need it only if it is signed with a new key, because the
// old key's CA may be removed.
func (s *Store) applyHeartbeat(c *cluster, h *part.Head) {
	was := c.state.Load()
	c.updateState(func(now *state) { now.setHead(h) })
	if !bytes.Equal(was.head.Signed.KeyId, h.Signed.KeyId) {
		s.Committed(Commit{h, was.head, was.part, was.part})
	}
}

func (now *state) setHead(h *part.Head) {
	now.head, now.forgotten, now.receivedAt, now.untrustedSince = h, nil, time.Now(), time.Time{}
}

// drop takes a locked cluster out of the table and out of memory.
func (s *Store) drop(c *cluster, name string) {
	s.Log.Debug("part dropped", "cluster", name)
	s.removeFromTable(c, name)
	c.updateState(func(now *state) { now.head, now.part = nil, part.Empty })
	c.lastSeen.Store(nil)
}

// applyBatchSize is how many services are applied to the table at once. A batch delays other clusters' updates by some
// milliseconds; 100,000 services would take half a second.
const applyBatchSize = 1000

// applyToTable changes the table to what the rules accept of a locked cluster's part.
func (s *Store) applyToTable(c *cluster, h *part.Head, to *part.Part) {
	if s.KeepLocal && s.isLocal(h.Cluster) && h.Items == 0 {
		return
	}
	if h.Retired {
		s.removeFromTable(c, h.Cluster)
		return
	}
	was := c.state.Load()
	s.memoryMu.Lock()
	now, takes := s.Select(h.Cluster, to)
	c.updateState(func(next *state) { next.memory = takes }) // before the table has it, because others may come at the same time
	s.memoryUsed.Add(int64(takes - was.memory))
	s.memoryMu.Unlock()
	u := now.Since(was.selection, func(key string, why error) { s.reportOmission(h.Cluster, key, why) })
	s.fillMembers(h.Cluster, u.Services)
	if now.LeftOut > 0 {
		s.Log.Debug("services are left out", "cluster", h.Cluster, "services", now.LeftOut, "bytes", to.Bytes, "memory", to.Memory)
	}
	var version discovery.Version
	if was.head != nil {
		version = was.head.Version()
	}
	var joined []string
	for len(u.Services) > applyBatchSize {
		// With its record first: a service of a cluster without one has no gateways.
		joined = append(joined, s.Table.Apply(h.Cluster, discovery.Update{Cluster: u.Cluster, Services: u.Services[:applyBatchSize]}, version)...)
		u.Cluster, u.Services = nil, u.Services[applyBatchSize:]
	}
	joined = append(joined, s.Table.Apply(h.Cluster, u, h.Version())...)
	saved := min(s.Table.Saved(h.Cluster)+to.Saved, takes-(to.Bytes-to.Saved))
	s.memoryUsed.Add(int64(was.saved - saved))
	c.updateState(func(next *state) {
		next.selection, next.saved = now, saved
		if next.throttledUntil = (time.Time{}); now.LeftOut > 0 {
			next.throttledUntil = time.Now().Add(overQuotaInterval)
		}
	})
	s.Joined(h.Cluster, joined)
}

// removeFromTable takes a locked cluster out of the table.
func (s *Store) removeFromTable(c *cluster, name string) {
	was := c.state.Load()
	if was.head == nil || was.head.Retired {
		return
	}
	empty := part.Everything(name, part.Empty)
	// Without the keys, Drop would walk the table.
	s.Table.Apply(name, empty.Since(was.selection, func(string, error) {}), was.head.Version())
	s.Table.Drop(name)
	c.updateState(func(now *state) { now.selection, now.memory, now.saved = empty, 0, 0 })
	s.memoryUsed.Add(int64(was.saved - was.memory))
}

// reportOmission reports an item that is not in the table. It names the item only if the owner can do something about it: a
// quota leaves out too many.
func (s *Store) reportOmission(cluster, key string, why error) {
	if omission := part.Omission(""); !errors.As(why, &omission) || errors.Is(why, part.ErrOwner) {
		why = fmt.Errorf("%s: %w", Truncate(key), why)
	}
	s.Refused(cluster, why)
}

// members are all endpoints of the local headless services that have too many for their records. Immutable.
type members struct {
	cluster   string
	byService map[discovery.Key][]discovery.Endpoint
}

// SetMembers replaces the members of the local cluster's headless services. Those of the changed services get into the
// table. The cluster is named because agents without TLS learn its name from their watcher.
func (s *Store) SetMembers(cluster string, of map[discovery.Key][]discovery.Endpoint, changed []discovery.Key) {
	c, err := s.lock(cluster)
	if err != nil {
		return // there are far too many clusters
	}
	defer c.mu.Unlock()
	s.members.Store(&members{cluster, of})
	now := c.state.Load()
	if now.head == nil || now.head.Retired {
		return
	}
	u := discovery.Update{}
	for _, key := range changed {
		record, _ := now.part.Get(part.ServiceKey(key))
		if service, err := part.DecodeService(key, record); err == nil { // else it is not published yet, or no more
			u.Services = append(u.Services, service)
		}
	}
	s.fillMembers(cluster, u.Services)
	s.Table.Apply(cluster, u, now.head.Version())
}

// fillMembers gives services of the local cluster all of their members.
func (s *Store) fillMembers(cluster string, services []*discovery.Service) {
	m := s.members.Load()
	if m == nil || m.cluster != cluster || len(m.byService) == 0 {
		return
	}
	for _, service := range services {
		if all := m.byService[service.Key()]; len(all) > 0 && service.Kind == discovery.KindHeadless {
			service.Endpoints = all
		}
	}
}
