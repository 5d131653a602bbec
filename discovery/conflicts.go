package discovery

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
)

// Two sites may use the same private addresses, so a remote gateway's address may belong to something else locally.
// The watcher finds such addresses here, so that clients are not sent to the wrong server.

// Conflict is an address that a remote cluster publishes for a service, and that belongs to something else locally.
type Conflict struct {
	At      netip.AddrPort // port 0 stands for all ports
	Holder  string         // what has the address locally, such as "node n1"
	Cluster string         // the remote cluster
	Service Key            // the first by name of that cluster's services at the address
	// Common reports that both clusters list the address for the same service, and agree on all its other addresses.
	// That is valid for a shared load balancer, so the address is still served.
	Common bool
}

// Conflicts finds the remote gateways whose addresses are also in use in the given, local cluster. Clusters on the
// same network are skipped, because an address is unique there.
//
// The local addresses are those of the cluster's gateways, and those in holders, which describes its nodes and load
// balancers, as in {10.0.0.5: "node n1"}. hosts resolves the remote gateways that have a host name. The gateways of a
// local service count only if its namespace is trusted.
func Conflicts(
	t *Table, cluster string, holders map[netip.Addr]string, hosts *GatewayStates, trusted func(namespace string) bool,
) []Conflict {
	records := *t.Records()
	own := FindCluster(records, cluster)
	if own == nil {
		return nil
	}

	finder := newConflictFinder(own, holders, hosts)
	finder.addServices(t, cluster, trusted)

	// Services with the same ports, gateways and settings share a shape, so there are far fewer shapes than services.
	// Usually they show no conflict, and the table need not be scanned.
	suspects := map[string]*Cluster{}
	for _, c := range records {
		hasConflict := func(s Shape) bool { return len(finder.find(c, s.Service)) > 0 }
		if c != own && !c.SharesNetwork(own.Network) && slices.ContainsFunc(t.Shapes(c.Name), hasConflict) {
			suspects[c.Name] = c
		}
	}
	if len(suspects) == 0 {
		return nil
	}

	return scanConflicts(t, own, suspects, finder)
}

// scanConflicts returns the conflicts of all services of the suspect clusters. If several services have the same
// conflict, it is reported only for the first by name.
func scanConflicts(t *Table, own *Cluster, suspects map[string]*Cluster, finder *conflictFinder) []Conflict {
	firstService := map[Conflict]Key{} // Service is not set in the keys
	t.Scan(func(e *Entry) bool {
		for _, remote := range e.Candidates {
			c := suspects[remote.Cluster]
			if c == nil {
				continue
			}
			conflicts := finder.find(c, remote.Service)
			if len(conflicts) == 0 {
				continue
			}

			// A tunnel is authenticated, so no client reaches the wrong one, whatever other addresses it has.
			local := e.Candidate(own.Name)
			mayShare := remote.Service.Tunnel || own.ListsSameGateways(local, c, remote.Service)
			for _, conflict := range conflicts {
				conflict.Common = mayShare && own.Names(local, conflict.At.Addr())
				if first, known := firstService[conflict]; !known || e.Key < first {
					firstService[conflict] = e.Key
				}
			}
		}
		return true
	})
	return listConflicts(firstService)
}

// listConflicts returns the conflicts with their services filled in, sorted by cluster and address.
func listConflicts(firstService map[Conflict]Key) []Conflict {
	all := make([]Conflict, 0, len(firstService))
	for c, service := range firstService {
		c.Service = service
		all = append(all, c)
	}

	slices.SortFunc(all, func(a, b Conflict) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), a.At.Compare(b.At), cmp.Compare(a.Service, b.Service))
	})
	return all
}

// Names reports whether the cluster lists an address among the gateways of its service s. s may be nil.
func (c *Cluster) Names(s *Service, a netip.Addr) bool {
	return s != nil && slices.ContainsFunc(c.GatewaysFor(s), func(g Gateway) bool {
		return slices.ContainsFunc(g.Addresses, func(b netip.Addr) bool { return Destination(a) == Destination(b) })
	})
}

// ListsSameGateways reports whether the cluster lists exactly the same addresses and host names for its service s as a
// remote cluster does for its own, in any order. s may be nil.
//
// A load balancer in front of both clusters looks like that. Two load balancers of sites that were built alike may have
// the same private address too, but they differ in their public ones.
func (c *Cluster) ListsSameGateways(s *Service, remote *Cluster, remoteService *Service) bool {
	return s != nil && maps.Equal(listedAddresses(c.GatewaysFor(s)), listedAddresses(remote.GatewaysFor(remoteService)))
}

// listedAddress is an IP address or a host name of a gateway.
type listedAddress struct {
	addr     netip.Addr
	hostname string
}

func listedAddresses(gateways []Gateway) map[listedAddress]bool {
	all := map[listedAddress]bool{}
	for _, g := range gateways {
		if g.Hostname != "" {
			all[listedAddress{hostname: g.Hostname}] = true
		}
		for _, a := range g.Addresses {
			all[listedAddress{addr: Destination(a)}] = true
		}
	}
	return all
}
