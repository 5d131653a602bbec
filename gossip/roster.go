package gossip

import (
	"maps"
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

	// deadRetention is how long a dead member counts: memberlist holds it that long.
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

// Member is a member of the pool that is believed alive.
type Member struct {
	Name    string // "<watcher>.<cluster>"
	Cluster string
	Addr    string // IP:port as advertised
	Self    bool
}

// roster is the member list. memberlist believes any member that declares another one dead, so one hostile cluster
// could partition all others. The roster therefore keeps members that still send packets.
type roster struct {
	self string
	snap atomic.Pointer[[]Member] // sorted by name; nil after a change, until read

	mu       sync.Mutex
	changed  bool // since known was called
	live     map[string]netip.AddrPort
	lost     map[string]lostMember
	others   map[string][]netip.AddrPort // the further addresses of live and lost members
	lastSeen map[string]time.Time        // when a member sent a packet; the Transport has checked its name
}

// lostMember is a member that memberlist has declared dead.
type lostMember struct {
	addr    netip.AddrPort
	since   time.Time
	revived bool // it sent us a packet since
}

func newRoster(self string) *roster {
	return &roster{
		self: self, live: map[string]netip.AddrPort{}, lost: map[string]lostMember{},
		others: map[string][]netip.AddrPort{}, lastSeen: map[string]time.Time{},
	}
}

// join notes that a member is alive.
func (r *roster) join(name string, addr netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.lost, name)
	r.live[name] = addr
	r.changedLocked()
}

// setOthers replaces the further addresses of a live member.
func (r *roster) setOthers(name string, addrs []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.live[name]; ok {
		r.others[name] = addrs
	}
}

// markAllLost marks all other members as lost, because a new memberlist knows none of them.
func (r *roster) markAllLost() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, addr := range r.live {
		delete(r.live, name)
		if name != r.self {
			r.addLostLocked(name, lostMember{addr: addr, since: time.Now()})
		}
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

// restore adds the members of an earlier process as lost ones.
func (r *roster) restore(peers []knownPeer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range peers {
		if p.name != r.self && p.lost < lostRetention {
			r.addLostLocked(p.name, lostMember{addr: p.addr, since: time.Now().Add(-p.lost)})
		}
	}
}

func (r *roster) changedLocked() {
	r.changed = true
	r.snap.Store(nil)
}

// addLostLocked adds a lost member, and evicts the oldest one if its cluster or the pool is over the limit. Active
// members are never evicted, so an attacker cannot displace them with fake ones.
func (r *roster) addLostLocked(name string, m lostMember) {
	r.lost[name] = m
	r.changedLocked()
	oldest, n, cluster := "", 0, "."+ClusterOf(name)
	for other, o := range r.lost {
		if r.isActiveLocked(other) || !strings.HasSuffix(other, cluster) && len(r.lost) <= MaxMembers {
			continue
		}
		if n++; n == 1 || o.since.Before(r.lost[oldest].since) {
			oldest = other
		}
	}
	if n > maxPerCluster {
		r.forgetLocked(oldest)
	}
}

// forgetLocked removes a lost member.
func (r *roster) forgetLocked(name string) {
	delete(r.lost, name)
	delete(r.others, name)
	r.changedLocked()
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
	all, siblings, cluster := 0, 0, "."+ClusterOf(name)
	count := func(other string) {
		all++
		if strings.HasSuffix(other, cluster) && !r.isActiveLocked(other) {
			siblings++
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
	return all < MaxMembers && siblings < maxPerCluster
}

// markSeen records a packet from a member. It returns true if that revives a member that was declared dead.
func (r *roster) markSeen(name string) (back bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastSeen[name] = time.Now()
	m, ok := r.lost[name]
	if !ok || m.revived || time.Since(m.since) < leaveGrace {
		return false
	}
	m.revived = true
	r.lost[name] = m
	r.changedLocked()
	return true
}

func (r *roster) isActiveLocked(name string) bool {
	at, ok := r.lastSeen[name]
	return ok && time.Since(at) < activeWindow
}

// addr returns where a member is, alive or lost.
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

// lostAt returns the cluster of a lost member that had one of the addresses.
func (r *roster) lostAt(addrs []netip.AddrPort) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	isListed := func(addr netip.AddrPort) bool { return slices.Contains(addrs, addr) }
	for name, m := range r.lost {
		if isListed(m.addr) || slices.ContainsFunc(r.others[name], isListed) {
			return ClusterOf(name)
		}
	}
	return ""
}

// sampleLost returns up to n random lost members to retry, from as many clusters as possible, and removes expired ones.
// It skips members whose address belongs to a live one: behind a load balancer, that is usually their replacement.
func (r *roster) sampleLost(n int) []Peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.lastSeen, func(name string, _ time.Time) bool { return !r.isActiveLocked(name) })
	var first, more []Peer
	tried := map[string]bool{}
	taken := r.liveAddrsLocked()
	for name, m := range r.lost {
		if m.revived && !r.isActiveLocked(name) { // it stopped sending
			m.revived = false
			r.lost[name] = m
			r.changedLocked()
		}
		p, cluster := Peer{Name: name, Addr: m.addr.String()}, ClusterOf(name)
		switch {
		case !m.revived && time.Since(m.since) > lostRetention:
			r.forgetLocked(name)
		case !m.revived && taken[m.addr]:
		case tried[cluster]:
			more = append(more, p)
		default:
			tried[cluster] = true
			first = append(first, p)
		}
	}
	first = append(first, more...)
	return first[:min(n, len(first))]
}

// recentlyLostCluster reports whether a cluster has recently lost all of its members. Their replacements may not know
// our address.
func (r *roster) recentlyLostCluster() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	there := map[string]bool{}
	for name := range r.live {
		there[ClusterOf(name)] = true
	}
	for name, m := range r.lost {
		if !m.revived && !there[ClusterOf(name)] && time.Since(m.since) < replacedWithin {
			return true
		}
	}
	return false
}

// members returns the list, without a lock if nothing changed.
func (r *roster) members() []Member {
	if s := r.snap.Load(); s != nil {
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
	r.snap.Store(&list)
	return list
}

// known returns all other members, alive and lost, and whether anything changed
// since the last call.
func (r *roster) known() (peers []knownPeer, changed bool) {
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
	changed, r.changed = r.changed, false
	return peers, changed
}
