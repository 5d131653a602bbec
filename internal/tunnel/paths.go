package tunnel

import (
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/relay"
)

// Paths finds relays, and the clusters behind them, in the table.
type Paths struct {
	Table   *discovery.Table
	Cluster string // the local one
}

// Record returns a cluster's record, or an empty one.
func (p Paths) Record(cluster string) *discovery.Cluster {
	if c := discovery.FindCluster(*p.Table.Records(), cluster); c != nil {
		return c
	}
	return &discovery.Cluster{Name: cluster}
}

// Hops returns the addresses of a remote relay: the one in the local cluster's `via`, or else those that it publishes.
func (p Paths) Hops(cluster string) (hops []relay.Hop) {
	addrs := p.addresses(cluster)
	for _, r := range p.Record(p.Cluster).Via {
		if r.Cluster == cluster && r.Address != "" {
			addrs = []string{r.Address}
		}
	}
	for _, addr := range addrs {
		hops = append(hops, relay.Hop{Relay: cluster, Addr: addr})
	}
	return hops
}

// addresses returns some published addresses of a cluster's tunnel. Host names stay, because perhaps only a proxy can resolve them.
func (p Paths) addresses(cluster string) (addrs []string) {
	record, fit := p.Record(cluster), discovery.FitFrom(p.Record(p.Cluster))
	if record.Private() {
		return nil
	}
	for _, g := range record.Tunnel {
		port := strconv.Itoa(int(g.Port))
		if g.Hostname != "" {
			addrs = append(addrs, net.JoinHostPort(g.Hostname, port))
		}
		for _, addr := range g.Addresses {
			if fit(addr) {
				addrs = append(addrs, net.JoinHostPort(addr.Unmap().String(), port))
			}
		}
	}
	return sample(addrs)
}

// directory implements relay.Directory.
type directory struct {
	Paths
	members Members
}

func (d directory) Relays() error {
	if !d.Record(d.Cluster).Relay {
		return fmt.Errorf("%s is not a relay: set `relay: true` there", d.Cluster)
	}
	return nil
}

func (d directory) Admit(cluster string) error { return checkMember(d.members, cluster) }

func (d directory) Locate(caller, target string) ([]string, error) {
	uses := func(cluster string) bool { return slices.Contains(d.Record(cluster).Relays(), d.Cluster) }
	if err := d.Admit(target); err != nil {
		return nil, err
	}
	switch addrs := d.addresses(target); {
	case uses(target):
		return nil, nil
	case !uses(caller) || d.Record(target).Private():
		return nil, fmt.Errorf("%s has no `via: [%s]` in its published record", target, d.Cluster)
	case len(addrs) == 0:
		return nil, fmt.Errorf("%s has no tunnel", target)
	default:
		return addrs, nil
	}
}
