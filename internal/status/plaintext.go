package status

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// encrypted reports whether Isthmus encrypts the path to a cluster's service: from the local cluster, or, for a local service,
// from all remote ones. It returns nil if there is no path. local may be nil.
func encrypted(local, cluster *discovery.Cluster, s *discovery.Service) *bool {
	switch {
	case usesSharedNetwork(local, cluster, s):
		return new(false)
	case len(cluster.GatewaysFor(s)) == 0:
		return nil
	}
	return new(s.Tunnel)
}

// usesSharedNetwork reports whether a service's endpoints are reached over a shared network, without a gateway or the tunnel.
func usesSharedNetwork(local, cluster *discovery.Cluster, s *discovery.Service) bool {
	return local != nil && cluster.SharesNetwork(local.Network) && len(s.Endpoints) > 0
}

// checkPlaintext notes traffic that bypasses the tunnel, and clusters that security.requireTunnel excludes.
func (f *findings) checkPlaintext() {
	records := *f.state.Table.Records()
	local := discovery.FindCluster(records, f.Cluster)
	if local == nil {
		return
	}
	var exports, mixed []string // local plaintext exports; remote ones of a tunnelled name
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		tunnelled := slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool { return c.Service.Tunnel })
		for _, c := range e.Candidates {
			s, cluster := c.Service, discovery.FindCluster(records, c.Cluster)
			switch {
			case s.Tunnel || cluster == nil || len(cluster.GatewaysFor(s)) == 0:
			case cluster == local && len(local.Tunnel) > 0:
				exports = append(exports, s.Namespace+"/"+s.Name)
			case cluster != local && tunnelled && !usesSharedNetwork(local, cluster, s):
				mixed = append(mixed, s.Namespace+"/"+s.Name+" in "+c.Cluster)
			}
		}
		return true
	})
	slices.Sort(exports)
	slices.Sort(mixed)
	const set = "set security.requireTunnel: true in watcher.yaml, or in the values of `isthmus connect` or the chart. "
	strict := f.state.RequireTunnel
	if !strict && len(exports) > 0 {
		f.note("PlaintextExport", f.Cluster, set+"Then all exports use the tunnel, unless isthmus.dev/gateway names another gateway",
			"%s has a tunnel, but these exports are not encrypted: %s", f.Cluster, finding.JoinFirst(exports))
	}
	if !strict && len(mixed) > 0 {
		f.note("PlaintextFailover", f.Cluster, set+"Then local clients do not use these gateways",
			"names that are exported through a tunnel can also be sent to plaintext gateways: %s", finding.JoinFirst(mixed))
	}
	if strict && len(mixed) > 0 {
		f.note("PlaintextExcluded", f.Cluster, "set isthmus.dev/gateway=tunnel on these Services, or security.requireTunnel in their clusters",
			"security.requireTunnel excludes the plaintext gateways of %s, even for failover", finding.JoinFirst(mixed))
	}
	if strict && local.Network != "" && !f.state.NetworkListed {
		f.note("NetworkUnrestricted", f.Cluster, "list the clusters of this network in import.networks in watcher.yaml",
			"any cluster can claim network %s, and is then reached without encryption despite security.requireTunnel", local.Network)
	}
}
