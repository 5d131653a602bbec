package tunnel

import (
	"fmt"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
)

// Routes gives relays their view of the table. It does not wait for the viewer, which a private cluster learns only through a relay.
type Routes struct {
	Table   *discovery.Table
	Cluster string // the local one
}

// View returns the local cluster's current view.
func (r Routes) View() *route.View { return route.Of(r.Table, r.Cluster) }

// Hops returns some addresses of a remote relay.
func (r Routes) Hops(cluster string) (hops []relay.Hop) {
	view := r.View()
	for _, addr := range sample(view.RelayAddresses(cluster)) {
		hops = append(hops, relay.Hop{Relay: cluster, Addr: addr, Incarnation: view.Record(cluster).Incarnation()})
	}
	return hops
}

// directory implements relay.Directory.
type directory struct {
	Routes
	members Members
}

func (d directory) Relays() error {
	if err := checkNotRetired(d.members, d.Cluster); err != nil { // the table keeps its last record
		return err
	}
	if !d.View().Local().Relay {
		return fmt.Errorf("%s is not a relay: set `relay: true` there", d.Cluster)
	}
	return nil
}

func (d directory) Admit(cluster string) error { return checkMember(d.members, cluster) }

func (d directory) Locate(caller, target string) ([]string, error) {
	view := d.View()
	uses := func(cluster string) bool { return slices.Contains(view.Record(cluster).Relays(), d.Cluster) }
	if err := d.Admit(target); err != nil {
		return nil, err
	}
	switch addrs := sample(view.TunnelAddresses(target)); {
	case uses(target):
		return nil, nil
	case !uses(caller) || view.Record(target).Private():
		return nil, fmt.Errorf("%s has no `via: [%s]` in its published record", target, d.Cluster)
	case len(addrs) == 0:
		return nil, fmt.Errorf("%s has no tunnel", target)
	default:
		return addrs, nil
	}
}
