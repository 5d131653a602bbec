package stream

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"unique"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// The record of a headless service holds up to 250 endpoints. That suffices for remote clusters, but local clients
// query each Pod by name. So each watcher sends its agents all members of such services.

const (
	// maxMembers is how many Pods a cluster of Kubernetes may have. An agent needs 25 MB for them.
	maxMembers = 150_000
	// maxChunk is how many of them one message has, of 150 bytes at most. 5,000 agents may connect at once, and a
	// message waits for each of them.
	maxChunk = 200
)

// Members are all endpoints of services that have too many for their records, ordered by address. Immutable.
type Members struct {
	cluster   string // that they are in
	byService map[discovery.Key][]discovery.Endpoint
	// messages are what an agent gets that knows nothing. All streams share them.
	messages func() []*wire.StreamMessage
}

func newMembers(cluster string, of map[discovery.Key][]discovery.Endpoint) *Members {
	m := &Members{cluster: cluster, byService: of}
	m.messages = sync.OnceValue(func() []*wire.StreamMessage { return chunkMembers(m.diff(nil)) })
	return m
}

// SetMembers takes the members that a source has found. Our table and our agents get them.
func (s *Service) SetMembers(u *discovery.Update) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, of := s.members.Load(), map[discovery.Key][]discovery.Endpoint{}
	if was != nil && !u.Whole {
		maps.Copy(of, was.byService)
	}
	for _, service := range u.Services {
		key := service.Key()
		delete(of, key)
		// A record that fits all endpoints again is about to be published. Until then, the previous one is incomplete.
		if was != nil && len(was.byService[key]) > 0 && service.Kind == discovery.KindHeadless && len(service.Endpoints) > 0 {
			of[key] = service.Endpoints
		}
	}
	for _, key := range u.Removed {
		delete(of, key)
	}
	for key, all := range u.Members {
		if len(key) <= maxKey {
			of[key] = all
		}
	}
	for _, service := range u.Services {
		if key := service.Key(); slices.ContainsFunc(of[key], invalidMember) { // released agents would refuse the whole message
			s.dedupLog.Error("members of a headless service have no names: their host name or zone is invalid", "service", key)
			of[key] = slices.DeleteFunc(slices.Clone(of[key]), invalidMember)
		}
	}
	for countMembers(of) > maxMembers {
		key := largestService(of)
		s.dedupLog.Error("members of a headless service have no names: there are too many in this cluster", "service", key, "most", maxMembers)
		delete(of, key)
	}
	if was != nil && len(was.byService)+len(of) == 0 {
		return
	}
	now := newMembers(s.cluster, of)
	changes := now.Replace(was, s.Store)
	s.members.Store(now)
	for _, m := range chunkMembers(changes) {
		s.updates.add(m)
	}
}

func invalidMember(e discovery.Endpoint) bool {
	return !e.Addr.IsValid() || e.Hostname != "" && discovery.ValidLabel(e.Hostname) != nil || e.Zone != "" && discovery.ValidLabelValue(e.Zone) != nil
}

// largestService returns the largest service of the namespace with the most members. So a tenant that fills the limit loses its own names.
func largestService(of map[discovery.Key][]discovery.Endpoint) discovery.Key {
	namespace := func(key discovery.Key) string { name, _ := key.Split(); return name }
	members := map[string]int{}
	for key, all := range of {
		members[namespace(key)] += len(all)
	}
	return slices.MaxFunc(slices.Collect(maps.Keys(of)), func(x, y discovery.Key) int {
		return cmp.Or(members[namespace(x)]-members[namespace(y)], len(of[x])-len(of[y]), cmp.Compare(x, y))
	})
}

func countMembers(of map[discovery.Key][]discovery.Endpoint) (n int) {
	for _, all := range of {
		n += len(all)
	}
	return n
}

// Replace replaces the members `was` in the table with m, and returns the changes.
func (m *Members) Replace(was *Members, in *store.Store) *wire.Members {
	changes := m.diff(was)
	keys := make([]discovery.Key, 0, len(changes.Services))
	for _, s := range changes.Services {
		keys = append(keys, discovery.Key(s.GetService()))
	}
	in.SetMembers(m.cluster, m.byService, keys)
	return changes
}

// Encode returns all members in one message, for the disk.
func (m *Members) Encode() *wire.Members { return m.diff(nil) }

// diff returns what has changed. Nil was not known.
func (m *Members) diff(was *Members) *wire.Members {
	w := &wire.Members{Whole: was == nil}
	was = cmp.Or(was, &Members{})
	for key := range union(maps.Keys(m.byService), maps.Keys(was.byService)) {
		before, all := was.byService[key], m.byService[key]
		if len(all) > 0 && len(all) == len(before) && &all[0] == &before[0] { // most services keep their list
			continue
		}
		if c := diffEndpoints(key, before, all); len(c.Changed)+len(c.Removed) > 0 {
			w.Services = append(w.Services, c)
		}
	}
	return w
}

// diffEndpoints returns the changes between two lists that are ordered by address.
func diffEndpoints(key discovery.Key, from, to []discovery.Endpoint) *wire.ServiceMembers {
	w := &wire.ServiceMembers{Service: string(key)}
	for len(from)+len(to) > 0 {
		switch {
		case len(to) == 0 || len(from) > 0 && from[0].Addr.Less(to[0].Addr):
			w.Removed = append(w.Removed, from[0].Addr.AsSlice())
			from = from[1:]
			continue
		case len(from) > 0 && from[0].Addr == to[0].Addr:
			if from[0] == to[0] {
				from, to = from[1:], to[1:]
				continue
			}
			from = from[1:]
		}
		w.Changed = append(w.Changed, &wire.Endpoint{Addr: to[0].Addr.AsSlice(), Hostname: to[0].Hostname, Zone: to[0].Zone, Ready: to[0].Ready, NotServing: to[0].NotServing})
		to = to[1:]
	}
	return w
}

// chunkMembers divides what has changed into small messages, none if nothing has.
func chunkMembers(all *wire.Members) (out []*wire.StreamMessage) {
	var list []*wire.Members
	for _, s := range all.Services { // removals first, so that no piece takes an agent beyond maxMembers
		for some := range slices.Chunk(s.Removed, maxChunk) {
			list = append(list, &wire.Members{Services: []*wire.ServiceMembers{{Service: s.Service, Removed: some}}})
		}
	}
	for _, s := range all.Services {
		for some := range slices.Chunk(s.Changed, maxChunk) {
			list = append(list, &wire.Members{Services: []*wire.ServiceMembers{{Service: s.Service, Changed: some}}})
		}
	}
	if len(list) == 0 && all.Whole {
		list = append(list, &wire.Members{})
	}
	for i, w := range list {
		w.Whole, w.More = all.Whole && i == 0, i < len(list)-1
		out = append(out, &wire.StreamMessage{Body: &wire.StreamMessage_Members{Members: w}})
	}
	return out
}

// Apply returns the members after a message. Invalid entries are skipped.
func (m *Members) Apply(w *wire.Members, cluster string) (*Members, error) {
	of := map[discovery.Key][]discovery.Endpoint{}
	if m != nil && !w.GetWhole() {
		maps.Copy(of, m.byService)
	}
	for _, s := range w.GetServices() {
		key, gone := discovery.Key(s.GetService()), map[netip.Addr]bool{}
		if len(key) > maxKey {
			continue
		}
		for _, addr := range decodeAddrs(s.GetRemoved()) {
			gone[addr] = true
		}
		changed := make([]discovery.Endpoint, 0, len(s.GetChanged()))
		for _, e := range s.GetChanged() {
			addr, _ := netip.AddrFromSlice(e.GetAddr())
			member := discovery.Endpoint{Addr: addr, Hostname: e.GetHostname(), Zone: e.GetZone(), Ready: e.GetReady(), NotServing: e.GetNotServing()}
			if !invalidMember(member) {
				member.Zone = unique.Make(member.Zone).Value()
				gone[addr], changed = true, append(changed, member)
			}
		}
		all := slices.DeleteFunc(slices.Clone(of[key]), func(e discovery.Endpoint) bool { return gone[e.Addr] })
		all = append(all, changed...)
		slices.SortFunc(all, func(a, b discovery.Endpoint) int { return a.Addr.Compare(b.Addr) })
		if of[key] = slices.Clip(all); len(all) == 0 {
			delete(of, key)
		}
	}
	if n := countMembers(of); n > maxMembers {
		return nil, fmt.Errorf("%d members of headless services: %w", n, part.ErrTooLarge)
	}
	return newMembers(cluster, of), nil
}
