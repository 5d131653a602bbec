package monitor

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
)

// heartbeatSpread is how much the last heartbeats before a partition can differ in age. Clusters send them every 10 s.
const heartbeatSpread = 11 * time.Second

// peers follows the heartbeats and gossip addresses of remote clusters. A cluster's silence is how long this watcher has
// waited for its next heartbeat. Only the goroutine of Monitor.Run uses peers.
type peers struct {
	local   string // the local cluster
	heard   func(cluster string) (time.Time, bool)
	members func() []replica.Peer // may be nil

	// listeningSince is when the process started or was resumed. No silence begins earlier.
	listeningSince time.Time
	firstSeen      map[string]time.Time       // when each cluster without any heartbeat appeared in the table
	last           map[string]pathhealth.Peer // the result of the last update
	records        []*discovery.Cluster       // the input of the last update
}

// update returns the state of all remote clusters. idle has those whose tunnels are not checked.
func (p *peers) update(records []*discovery.Cluster, idle map[string]bool, now time.Time) map[string]pathhealth.Peer {
	p.forgetReplaced(records)
	silences := p.measureSilences(records, now)
	stopsAfter := silenceLimit(silences)
	addresses := p.gossipAddresses()

	next := make(map[string]pathhealth.Peer, len(silences))
	for cluster, silence := range silences {
		// A heartbeat that is neither recent nor stopped keeps its last state.
		peer := p.last[cluster]
		if at, isHeard := p.heard(cluster); isHeard && now.Sub(at) < locality.SilentAfter {
			peer.Heartbeat = pathhealth.HeartbeatRecent
		} else if silence >= stopsAfter {
			peer.Heartbeat = pathhealth.HeartbeatStopped
		}

		if len(addresses[cluster]) > 0 { // an unreachable cluster has no members, and keeps its last addresses
			peer.Gossip = addresses[cluster]
		}
		peer.IsTunnelIdle = idle[cluster]
		next[cluster] = peer
	}

	p.last = next
	return next
}

// silenceLimit returns the silence after which heartbeats count as stopped. It is longer while some cluster is about to
// reach the usual limit: when the local cluster is cut off, all remote ones must stop together, or traffic would move
// to the last of them.
func silenceLimit(silences map[string]time.Duration) time.Duration {
	for _, silence := range silences {
		if silence < locality.SilentAfter && silence >= locality.SilentAfter-heartbeatSpread {
			return locality.SilentAfter + heartbeatSpread
		}
	}
	return locality.SilentAfter
}

// forgetReplaced forgets each cluster whose name a new one has taken, so that this inherits no addresses and no silence.
func (p *peers) forgetReplaced(records []*discovery.Cluster) {
	for _, previous := range p.records {
		current := discovery.FindCluster(records, previous.Name)
		if previous.Incarnation().Contradicts(current.Incarnation()) {
			delete(p.last, previous.Name)
			delete(p.firstSeen, previous.Name)
		}
	}
	p.records = records
}

// measureSilences returns for how long this watcher has waited for a heartbeat of each remote cluster.
func (p *peers) measureSilences(records []*discovery.Cluster, now time.Time) map[string]time.Duration {
	silences := make(map[string]time.Duration, len(records))
	firstSeen := map[string]time.Time{}
	for _, c := range records {
		if c.Name == p.local {
			continue
		}

		since, isHeard := p.heard(c.Name)
		if !isHeard {
			since = cmp.Or(p.firstSeen[c.Name], now)
			firstSeen[c.Name] = since
		}
		silences[c.Name] = min(now.Sub(since), now.Sub(p.listeningSince))
	}

	p.firstSeen = firstSeen
	return silences
}

// gossipAddresses returns the sorted addresses of each cluster's members.
func (p *peers) gossipAddresses() map[string][]netip.AddrPort {
	if p.members == nil {
		return nil
	}

	all := map[string][]netip.AddrPort{}
	for _, member := range p.members() {
		addr, err := netip.ParseAddrPort(member.Addr)
		if err != nil {
			continue
		}
		if i, isKnown := slices.BinarySearchFunc(all[member.Cluster], addr, netip.AddrPort.Compare); !isKnown {
			all[member.Cluster] = slices.Insert(all[member.Cluster], i, addr)
		}
	}
	return all
}
