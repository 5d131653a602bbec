package gossip

import (
	"strings"
	"time"
)

// Any member can announce further members, and a compromised one can invent them. This file limits how many members the
// roster, our member list, accepts. A member that has recently sent us a packet is exempt: the Transport has
// authenticated it, and limits the names that a cluster can send under.

const (
	// MaxMembers bounds the pool: three watchers in each of 1,000 clusters, and
	// some that were replaced a short while ago.
	MaxMembers = 4096

	// maxPerCluster bounds the members of one cluster that are learned from gossip: three watchers, their three
	// replacements, and three such rollouts within deadRetention.
	maxPerCluster = 16

	// deadRetention is how long a dead member counts against these limits: memberlist holds it that long.
	deadRetention = 2 * deadTime
)

// admit reports whether a member may be learned from gossip.
func (r *roster) admit(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if _, ok := r.live[name]; ok || name == r.self || r.isSendingLocked(name) {
		return true
	}
	if m, ok := r.lost[name]; ok && time.Since(m.since) < deadRetention {
		return true // memberlist still holds it
	}
	return r.hasCapacityLocked(ClusterOf(name))
}

// hasCapacityLocked reports whether the pool and a cluster can take one more member. It counts the live members,
// and the lost (dead) ones that memberlist still holds.
func (r *roster) hasCapacityLocked(cluster string) bool {
	var inPool, inCluster int
	clusterSuffix := "." + cluster
	count := func(other string) {
		inPool++
		if strings.HasSuffix(other, clusterSuffix) && !r.isSendingLocked(other) {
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

// findEvictableLocked returns the lost member to forget after a cluster has lost one more, if there are too many. That
// is the cluster's oldest lost member, or the oldest of any cluster if the whole pool is over its limit.
func (r *roster) findEvictableLocked(cluster string) (oldest string, isOverLimit bool) {
	clusterSuffix := "." + cluster
	isPoolOverLimit := len(r.lost) > MaxMembers

	evictable := 0
	for name, m := range r.lost {
		isInScope := isPoolOverLimit || strings.HasSuffix(name, clusterSuffix)
		if r.isSendingLocked(name) || !isInScope {
			continue
		}

		evictable++
		if evictable == 1 || m.since.Before(r.lost[oldest].since) {
			oldest = name
		}
	}
	return oldest, evictable > maxPerCluster
}
