package discovery

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
)

// Cluster is the record that a cluster publishes about itself.
type Cluster struct {
	Name         string // DNS label, unique in the clusterset
	UID          string // the kube-system namespace's UID, or generated once
	Network      string // clusters with the same non-empty network reach each other's Pods
	Locality     Locality
	PodCIDRs     []netip.Prefix
	ServiceCIDRs []netip.Prefix
	GatewaySets  []GatewaySet
	Tunnel       []Gateway // where remote tunnels reach this cluster's tunnel; empty if it has none
	Version      string    // of the binary that published this. Stored data: the earliest builds left it empty
	Features     []string  // what that binary supports: see features.go
	Drained      bool      // gets no traffic while another cluster is available
	// CloseAt is when tunnels close their older connections to a drained cluster, if another one can serve them.
	// It is in Unix seconds, and 0 means never.
	CloseAt int64
	// Via are the relays of a private cluster, which accepts no connections. Its Tunnel is [RelayGateways].
	Via []Relay
	// Relay reports that the cluster relays for private ones.
	Relay bool
	// Instance tells apart clusters that declare the same UID. It is the UID that the cluster would have without
	// that declaration. It is "" if the two are equal, or if the cluster's release lacks [Instanced].
	Instance string
}

// InstanceID returns what distinguishes the cluster from a predecessor or successor of the same name.
func (c *Cluster) InstanceID() string { return cmp.Or(c.Instance, c.UID) }

// FindCluster returns the cluster with a name, or nil. The records must be sorted by name.
func FindCluster(records []*Cluster, name string) *Cluster {
	i, found := slices.BinarySearchFunc(records, name, func(c *Cluster, name string) int {
		return strings.Compare(c.Name, name)
	})
	if !found {
		return nil
	}
	return records[i]
}

// GatewaysFor returns the gateways of a service of this cluster, or nil. They are the service's own, or else those of
// its gateway set. A service behind the tunnel has the tunnel's gateways, to which only other tunnels can connect.
func (c *Cluster) GatewaysFor(s *Service) []Gateway {
	if s.Tunnel {
		return c.Tunnel
	}
	if len(s.Gateways) > 0 {
		return s.Gateways
	}

	name := s.gatewaySetName()
	i := slices.IndexFunc(c.GatewaySets, func(g GatewaySet) bool { return g.Name == name })
	if i < 0 {
		return nil
	}
	return c.GatewaySets[i].Gateways
}

// SharesNetwork reports whether the cluster's Pods are directly reachable from a network. A cluster without a network
// shares none.
func (c *Cluster) SharesNetwork(network string) bool {
	return c.Network != "" && c.Network == network
}
