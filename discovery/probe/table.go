package probe

import (
	"math/bits"
	"net/netip"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/pathhealth"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// clusterInputs are what the targets of one cluster are made from.
type clusterInputs struct {
	record, local *discovery.Cluster
	layout        uint64
	maxExtraPorts int
	isTunnelIdle  bool
	gossip        [maxGossipAddresses]netip.AddrPort
}

// SetTable replaces all targets with those of a table: its gateways, and samples of the clusters on a shared network. Unlike with
// SetTargets, they are evidence about each other. It reads only the clusters that have changed since the last call.
func (p *Prober) SetTable(table *discovery.Table, localCluster string, peers map[string]pathhealth.Peer) {
	p.tableMu.Lock()
	defer p.tableMu.Unlock()

	records := *table.Records()
	paths := route.Of(table, localCluster)
	for _, c := range records {
		peer := peers[c.Name]
		in := clusterInputs{
			record: c, local: discovery.FindCluster(records, localCluster), layout: table.LayoutOf(c.Name),
			// Powers of two keep most new clusters from changing the limit of all.
			maxExtraPorts: maxTracked >> bits.Len(uint(len(records)-1)), isTunnelIdle: peer.IsTunnelIdle,
		}
		copy(in.gossip[:], peer.Gossip)

		if before := p.inputs[c.Name]; before != in {
			p.inputs[c.Name] = in
			list := collectTargets(table, paths, in)
			p.mu.Lock()
			p.setWantedLocked(c.Name, list)
			if before.record.Incarnation().Contradicts(c.Incarnation()) {
				p.groups[c.Name].forgetResults()
			}
			p.mu.Unlock()
		}
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.groups {
		switch heartbeat := peers[g.name].Heartbeat; {
		case discovery.FindCluster(records, g.name) == nil:
			delete(p.inputs, g.name)
			p.removeGroupLocked(g)
		case g.heartbeat != heartbeat:
			g.heartbeat = heartbeat
			p.republishLocked(g)
		}
	}
}
