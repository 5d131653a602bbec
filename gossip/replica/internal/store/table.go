package store

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// commit makes a part a locked cluster's current one, here and in the table. A retired cluster leaves the table.
func (s *Store) commit(c *cluster, h *part.Head, to *part.Part) {
	was := c.state.Load()
	logCommit(s.Log, h, was.part, to)
	logRetirement(s.Log, h, was.head)
	if was.head == nil && !h.Retired && s.Table.Loaded() && !s.own(h.Cluster) { // before, all are new to this process
		s.Log.Info("cluster joined", "event", "cluster-joined", "cluster", h.Cluster, "uid", Clip(h.Uid))
	}
	s.show(c, h, to)
	c.change(func(now *state) {
		if was.head != nil && was.head.Version() != h.Version() && h.Published > 0 { // the first version may be old
			now.delay = max(time.Since(time.UnixMilli(h.Published)), time.Nanosecond)
		}
		now.part = to
		now.setHead(h)
	})
	s.Committed(Commit{h, was.head, was.part, to})
}

// beat takes a locked cluster's heartbeat. Agents need it only if it is signed with a new key: in the end no root
// vouches for the old one.
func (s *Store) beat(c *cluster, h *part.Head) {
	was := c.state.Load()
	c.change(func(now *state) { now.setHead(h) })
	if !bytes.Equal(was.head.Signed.KeyId, h.Signed.KeyId) {
		s.Committed(Commit{h, was.head, was.part, was.part})
	}
}

func (now *state) setHead(h *part.Head) {
	now.head, now.forgotten, now.came, now.unvouched = h, nil, time.Now(), time.Time{}
}

// drop takes a locked cluster out of the table and out of memory.
func (s *Store) drop(c *cluster, name string) {
	s.Log.Debug("part dropped", "cluster", name)
	s.hide(c, name)
	c.change(func(now *state) { now.head, now.part = nil, part.Empty })
	c.heard.Store(nil)
}

// atOnce is how many services the table takes at once: that takes some milliseconds, for which other clusters' news
// wait. 100,000 would take half a second.
const atOnce = 1000

// show changes the table to what the rules accept of a locked cluster's part.
func (s *Store) show(c *cluster, h *part.Head, to *part.Part) {
	if h.Retired {
		s.hide(c, h.Cluster)
		return
	}
	was := c.state.Load()
	s.sharing.Lock()
	now, takes := s.Select(h.Cluster, to)
	c.change(func(next *state) { next.takes = takes }) // before the table has it, because others may come at the same time
	s.taken.Add(int64(takes - was.takes))
	s.sharing.Unlock()
	u := now.Since(was.shown, func(key string, why error) { s.leaveOut(h.Cluster, key, why) })
	s.complete(h.Cluster, u.Services)
	if now.LeftOut > 0 {
		s.Log.Debug("services are left out", "cluster", h.Cluster, "services", now.LeftOut, "bytes", to.Bytes, "memory", to.Memory)
	}
	var version discovery.Version
	if was.head != nil {
		version = was.head.Version()
	}
	var joined []string
	for len(u.Services) > atOnce {
		// With its record first: a service of a cluster without one has no gateways.
		joined = append(joined, s.Table.Apply(h.Cluster, discovery.Update{Cluster: u.Cluster, Services: u.Services[:atOnce]}, version)...)
		u.Cluster, u.Services = nil, u.Services[atOnce:]
	}
	joined = append(joined, s.Table.Apply(h.Cluster, u, h.Version())...)
	saved := min(s.Table.Saved(h.Cluster)+to.Saved, takes-(to.Bytes-to.Saved))
	s.taken.Add(int64(was.saved - saved))
	c.change(func(next *state) {
		next.shown, next.saved = now, saved
		if next.rests = (time.Time{}); now.LeftOut > 0 {
			next.rests = time.Now().Add(excessPause)
		}
	})
	s.Joined(h.Cluster, joined)
}

// hide takes a locked cluster out of the table.
func (s *Store) hide(c *cluster, name string) {
	was := c.state.Load()
	if was.head == nil || was.head.Retired {
		return
	}
	empty := part.Everything(name, part.Empty)
	// Without the keys, Drop would walk the table.
	s.Table.Apply(name, empty.Since(was.shown, func(string, error) {}), was.head.Version())
	s.Table.Drop(name)
	c.change(func(now *state) { now.shown, now.takes, now.saved = empty, 0, 0 })
	s.taken.Add(int64(was.saved - was.takes))
}

// leaveOut reports an item that is not in the table. It names the item only if the owner can do something about it: a
// quota leaves out too many.
func (s *Store) leaveOut(cluster, key string, why error) {
	if omission := part.Omission(""); !errors.As(why, &omission) || errors.Is(why, part.ErrOwner) {
		why = fmt.Errorf("%s: %w", Clip(key), why)
	}
	s.Refused(cluster, why)
}

// members are endpoints of our own cluster's headless services whose records have no room for all. Immutable.
type members struct {
	cluster string
	of      map[discovery.Key][]discovery.Endpoint
}

// SetMembers replaces the members of our own cluster's headless services. Those of the changed services get into the
// table. The cluster is named because agents without TLS learn its name from their watcher.
func (s *Store) SetMembers(cluster string, of map[discovery.Key][]discovery.Endpoint, changed []discovery.Key) {
	c, err := s.lock(cluster)
	if err != nil {
		return // there are far too many clusters
	}
	defer c.changing.Unlock()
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
	s.complete(cluster, u.Services)
	s.Table.Apply(cluster, u, now.head.Version())
}

// complete gives services of our own cluster all of their members.
func (s *Store) complete(cluster string, services []*discovery.Service) {
	m := s.members.Load()
	if m == nil || m.cluster != cluster || len(m.of) == 0 {
		return
	}
	for _, service := range services {
		if all := m.of[service.Key()]; len(all) > 0 && service.Kind == discovery.KindHeadless {
			service.Endpoints = all
		}
	}
}
