package gossip

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

const (
	// MaxMembers bounds the pool: three watchers in each of 1,000 clusters, and
	// some that were replaced a short while ago.
	MaxMembers = 4096

	// maxPerCluster bounds the members of one cluster that are learned from gossip: three watchers, their three
	// replacements, and three such rollouts within deadRetention.
	maxPerCluster = 16

	// deadRetention is how long a dead member counts against these limits: memberlist holds it that long.
	deadRetention = 2 * deadTime

	// lostRetention is how long a lost member is tried again, in case its cluster was cut
	// off for a day.
	lostRetention = 24 * time.Hour

	// activeWindow is how long a member counts as alive after its last packet, whatever peers report. Connected
	// watchers send at least one packet a minute.
	activeWindow = time.Minute

	// leaveGrace is how long packets may still arrive after a member has left, which takes 2 s.
	leaveGrace = 3 * time.Second
)

// roster is the member list. A member is live, or lost once memberlist reports that it has died or left. Independently
// of that, it is active if it has sent us a packet within activeWindow.
//
// memberlist believes any member that declares another one dead, so one hostile cluster could partition all others. A
// lost member that still sends packets is therefore revived: it counts as alive.
type roster struct {
	self   string
	cached atomic.Pointer[[]Member] // the result of members; nil after a change

	mu       sync.Mutex // guards the fields below, whose keys are member names
	live     map[string]netip.AddrPort
	lost     map[string]lostMember
	others   map[string][]netip.AddrPort // addresses beside the advertised one, of live and lost members
	lastSeen map[string]time.Time        // when a member sent a packet; the Transport has checked its name

	hasUnsavedChanges bool // since the last call of peersToSave
}

func newRoster(self string) *roster {
	return &roster{
		self:     self,
		live:     map[string]netip.AddrPort{},
		lost:     map[string]lostMember{},
		others:   map[string][]netip.AddrPort{},
		lastSeen: map[string]time.Time{},
	}
}

// join notes that a member is alive.
func (r *roster) join(name string, addr netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.lost, name)
	r.live[name] = addr
	r.markChangedLocked()
}

// setOthers replaces the further addresses of a live member.
func (r *roster) setOthers(name string, addrs []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.live[name]; ok {
		r.others[name] = addrs
	}
}

// leave notes that a member is dead or has left.
func (r *roster) leave(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if addr, ok := r.live[name]; ok && name != r.self {
		delete(r.live, name)
		r.addLostLocked(name, lostMember{addr: addr, since: time.Now()})
	}
}

func (r *roster) markChangedLocked() {
	r.hasUnsavedChanges = true
	r.cached.Store(nil)
}

// admit reports whether a member may be learned from gossip. A member that sends us packets is always admitted, so fake
// members cannot lock it out. The Transport bounds the names that a cluster can send under.
func (r *roster) admit(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if _, ok := r.live[name]; ok || name == r.self || r.isActiveLocked(name) {
		return true
	}
	if m, ok := r.lost[name]; ok && time.Since(m.since) < deadRetention {
		return true // memberlist still holds it
	}
	return r.hasCapacityLocked(ClusterOf(name))
}

// hasCapacityLocked reports whether the pool and a cluster can take one more member. It counts the members that
// memberlist holds. Active ones do not count against their cluster's limit.
func (r *roster) hasCapacityLocked(cluster string) bool {
	var inPool, inCluster int
	clusterSuffix := "." + cluster
	count := func(other string) {
		inPool++
		if strings.HasSuffix(other, clusterSuffix) && !r.isActiveLocked(other) {
			inCluster++
		}
	}

	for other := range r.live {
		count(other)
	}
	for other, m := range r.lost {
		if time.Since(m.since) < deadRetention {
			count(other)
		}
	}

	return inPool < MaxMembers && inCluster < maxPerCluster
}

// markSeen records a packet from a member. It returns true if that revives a member that was declared dead.
func (r *roster) markSeen(name string) (revived bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.lastSeen[name] = time.Now()
	m, ok := r.lost[name]
	if !ok || m.revived || time.Since(m.since) < leaveGrace {
		return false
	}

	m.revived = true
	r.lost[name] = m
	r.markChangedLocked()
	return true
}

func (r *roster) isActiveLocked(name string) bool {
	at, ok := r.lastSeen[name]
	return ok && time.Since(at) < activeWindow
}

// addr returns the advertised address of a live or lost member.
func (r *roster) addr(name string) (netip.AddrPort, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a, ok := r.live[name]; ok {
		return a, true
	}
	m, ok := r.lost[name]
	return m.addr, ok
}

// addresses returns all addresses of a member, alive or lost.
func (r *roster) addresses(name string) (m dial.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()

	advertised, alive := r.live[name]
	if !alive {
		lost, known := r.lost[name]
		if !known {
			return m
		}
		advertised = lost.addr
		m.Gone = !lost.revived && time.Since(lost.since) >= deadRetention
	}

	m.Addrs = []string{advertised.String()}
	for _, addr := range r.others[name] {
		m.Addrs = append(m.Addrs, addr.String())
	}
	return m
}

// liveAddrs returns the addresses of all live members.
func (r *roster) liveAddrs() map[netip.AddrPort]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.liveAddrsLocked()
}

func (r *roster) liveAddrsLocked() map[netip.AddrPort]bool {
	addrs := make(map[netip.AddrPort]bool, len(r.live))
	for _, a := range r.live {
		addrs[a] = true
	}
	return addrs
}

// members returns the live and the revived members, sorted by name. It takes no lock if nothing has changed.
func (r *roster) members() []Member {
	if s := r.cached.Load(); s != nil {
		return *s
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	list := make([]Member, 0, len(r.live))
	for name, addr := range r.live {
		list = append(list, Member{Name: name, Cluster: ClusterOf(name), Addr: addr.String(), Self: name == r.self})
	}
	for name, m := range r.lost {
		if m.revived {
			list = append(list, Member{Name: name, Cluster: ClusterOf(name), Addr: m.addr.String()})
		}
	}

	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	r.cached.Store(&list)
	return list
}

// peersToSave returns all other members, live and lost, and whether anything has changed since the last call.
func (r *roster) peersToSave() (peers []knownPeer, changed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for name, addr := range r.live {
		if name != r.self {
			peers = append(peers, knownPeer{name: name, addr: addr})
		}
	}
	for name, m := range r.lost {
		peers = append(peers, knownPeer{name: name, addr: m.addr, lost: time.Since(m.since)})
	}

	changed = r.hasUnsavedChanges
	r.hasUnsavedChanges = false
	return peers, changed
}
