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

	// deadRetention is how long memberlist remembers a lost member, which is one that has died or left. During that
	// time, the member still counts against these limits.
	deadRetention = 2 * deadTime
)

// admit reports whether a member may be learned from gossip.
func (r *roster) admit(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if _, ok := r.live[name]; ok || name == r.self || r.sentRecentlyLocked(name) {
		return true
	}
	if m, ok := r.lost[name]; ok && time.Since(m.since) < deadRetention {
		return true // it is counted already
	}
	return r.hasCapacityLocked(ClusterOf(name))
}

// hasCapacityLocked reports whether the pool and a cluster can take one more member. It counts the live members,
// and the lost ones that memberlist still remembers.
func (r *roster) hasCapacityLocked(cluster string) bool {
	var inPool, inCluster int
	clusterSuffix := "." + cluster // names are "<watcher>.<cluster>"
	count := func(other string) {
		inPool++
		if strings.HasSuffix(other, clusterSuffix) && !r.sentRecentlyLocked(other) {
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

// limitLostLocked forgets the member that was lost longest ago, if there are too many lost members. It is called after
// the given cluster has lost one.
func (r *roster) limitLostLocked(cluster string) {
	// Normally a cluster displaces only its own members. If the whole list is full, those of all clusters count.
	isListFull := len(r.lost) > MaxMembers

	var oldest string
	count := 0
	clusterSuffix := "." + cluster
	for name, m := range r.lost {
		if r.sentRecentlyLocked(name) {
			continue
		}
		if isListFull || strings.HasSuffix(name, clusterSuffix) {
			count++
			if count == 1 || m.since.Before(r.lost[oldest].since) {
				oldest = name
			}
		}
	}

	// A full list is normally far above this limit too, because count then covers all clusters.
	if count > maxPerCluster {
		r.forgetLocked(oldest)
	}
}
