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

// peers follows the gossip of remote clusters. It belongs to the goroutine of Monitor.Run.
type peers struct {
	local   string
	heard   func(cluster string) (time.Time, bool)
	members func() []replica.Peer // may be nil

	// listeningSince is when the process started or was resumed. It cannot have missed a heartbeat before.
	listeningSince time.Time
	firstSeen      map[string]time.Time // in the table
	last           map[string]pathhealth.Peer
	records        []*discovery.Cluster // of the last update
}

// update returns the state of all remote clusters. idle has those whose tunnels are not checked.
func (p *peers) update(records []*discovery.Cluster, idle map[string]bool, now time.Time) map[string]pathhealth.Peer {
	p.forgetReplaced(records)
	silences := p.measureSilences(records, now)

	// When the local cluster is cut off, the others must fall silent together, or traffic would move to the last of them.
	stopsAfter := locality.SilentAfter
	for _, silence := range silences {
		if silence < locality.SilentAfter && silence >= locality.SilentAfter-heartbeatSpread {
			stopsAfter = locality.SilentAfter + heartbeatSpread
		}
	}

	addresses := p.gossipAddresses()
	next := make(map[string]pathhealth.Peer, len(silences))
	for cluster, silence := range silences {
		peer := p.last[cluster]
		if at, isHeard := p.heard(cluster); isHeard && now.Sub(at) < locality.SilentAfter {
			peer.Heartbeat = pathhealth.HeartbeatRecent
		} else if silence >= stopsAfter {
			peer.Heartbeat = pathhealth.HeartbeatStopped
		}
		if len(addresses[cluster]) > 0 { // a lost cluster has no members
			peer.Gossip = addresses[cluster]
		}
		peer.IsTunnelIdle = idle[cluster]
		next[cluster] = peer
	}
	p.last = next
	return next
}

// forgetReplaced keeps the addresses and the silence of a cluster from its successor.
func (p *peers) forgetReplaced(records []*discovery.Cluster) {
	for _, was := range p.records {
		if was.Incarnation().Contradicts(discovery.FindCluster(records, was.Name).Incarnation()) {
			delete(p.last, was.Name)
			delete(p.firstSeen, was.Name)
		}
	}
	p.records = records
}

// measureSilences returns for how long this watcher has waited for a heartbeat of each remote cluster.
func (p *peers) measureSilences(records []*discovery.Cluster, now time.Time) map[string]time.Duration {
	silences, firstSeen := make(map[string]time.Duration, len(records)), map[string]time.Time{}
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
		at, err := netip.ParseAddrPort(member.Addr)
		if i, isKnown := slices.BinarySearchFunc(all[member.Cluster], at, netip.AddrPort.Compare); err == nil && !isKnown {
			all[member.Cluster] = slices.Insert(all[member.Cluster], i, at)
		}
	}
	return all
}
