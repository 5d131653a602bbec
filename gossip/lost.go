package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// memberlist soon forgets a dead member. The roster keeps it as a lost member for lostRetention, so that the pool can
// rejoin through it after a partition or a restart (join.go).
//
// A member is active if it has sent us a packet within activeWindow, whatever memberlist says about it.

// lostMember is a member that memberlist has declared dead.
type lostMember struct {
	addr    netip.AddrPort
	since   time.Time
	revived bool // it still sends us packets, and so counts as alive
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

// addLostLocked adds a lost member, and evicts the oldest one if its cluster or the pool is over the limit. Active
// members are never evicted, so an attacker cannot displace them with fake ones.
func (r *roster) addLostLocked(name string, m lostMember) {
	r.lost[name] = m
	r.markChangedLocked()

	// The candidates are the lost members of the same cluster, or of all clusters if the pool is over its limit.
	clusterSuffix := "." + ClusterOf(name)
	isPoolOverLimit := len(r.lost) > MaxMembers
	candidates := 0
	oldest := ""
	for otherName, other := range r.lost {
		isInScope := isPoolOverLimit || strings.HasSuffix(otherName, clusterSuffix)
		if r.isActiveLocked(otherName) || !isInScope {
			continue
		}

		candidates++
		if candidates == 1 || other.since.Before(r.lost[oldest].since) {
			oldest = otherName
		}
	}

	if candidates > maxPerCluster {
		r.forgetLocked(oldest)
	}
}

// forgetLocked removes a lost member.
func (r *roster) forgetLocked(name string) {
	delete(r.lost, name)
	delete(r.others, name) // its addresses beside the advertised one
	r.markChangedLocked()
}

// sampleLost returns up to n random lost members to retry, from as many clusters as possible, and removes expired ones.
// It skips members whose address belongs to a live one: behind a load balancer, that is usually their replacement.
func (r *roster) sampleLost(n int) []Peer {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.lastSeen, func(name string, _ time.Time) bool { return !r.isActiveLocked(name) })

	// The order of the map supplies the randomness.
	var onePerCluster, rest []Peer
	isSampled := map[string]bool{}
	liveAddrs := r.liveAddrsLocked()
	for name, m := range r.lost {
		if m.revived && !r.isActiveLocked(name) { // it stopped sending
			m.revived = false
			r.lost[name] = m
			r.markChangedLocked()
		}

		peer := Peer{Name: name, Addr: m.addr.String()}
		cluster := ClusterOf(name)
		switch {
		case !m.revived && time.Since(m.since) > lostRetention:
			r.forgetLocked(name)
		case !m.revived && liveAddrs[m.addr]: // probably replaced
		case isSampled[cluster]:
			rest = append(rest, peer)
		default:
			isSampled[cluster] = true
			onePerCluster = append(onePerCluster, peer)
		}
	}

	sample := slices.Concat(onePerCluster, rest)
	return sample[:min(n, len(sample))]
}

// recentlyLostCluster reports whether a cluster has recently lost all of its members. Their replacements may not know
// our address.
func (r *roster) recentlyLostCluster() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	hasLiveMember := map[string]bool{}
	for name := range r.live {
		hasLiveMember[ClusterOf(name)] = true
	}

	for name, m := range r.lost {
		if !m.revived && !hasLiveMember[ClusterOf(name)] && time.Since(m.since) < replacedWithin {
			return true
		}
	}
	return false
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
