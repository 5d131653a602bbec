package status

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// checkPlaintext notes traffic that bypasses the tunnel, and clusters that security.requireTunnel excludes.
func (f *findings) checkPlaintext() {
	view, local := route.Of(f.state.Table, f.Cluster), discovery.FindCluster(*f.state.Table.Records(), f.Cluster)
	if local == nil {
		return
	}
	var exports, mixed []string // local plaintext exports; remote ones of a tunnelled name
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		tunnelled := view.IsTunnelled(e)
		for _, c := range e.Candidates {
			switch class := view.Classify(c); {
			case class.Entry != route.Gateway || len(class.Gateways) == 0:
			case c.Cluster == f.Cluster && len(local.Tunnel) > 0:
				exports = append(exports, c.Service.Namespace+"/"+c.Service.Name)
			case c.Cluster != f.Cluster && tunnelled && class.Kind == route.Gateway:
				mixed = append(mixed, c.Service.Namespace+"/"+c.Service.Name+" in "+c.Cluster)
			}
		}
		return true
	})
	slices.Sort(exports)
	slices.Sort(mixed)
	set := f.installation().WithTunnel(f.installation().Set("security.requireTunnel: true")) + ". "
	strict := f.state.RequireTunnel
	if !strict && len(exports) > 0 {
		f.note(finding.PlaintextExport, f.Cluster, set+"Then all exports use the tunnel, unless isthmus.dev/gateway names another gateway",
			"%s has a tunnel, but these exports are not encrypted: %s", f.Cluster, finding.JoinFirst(exports))
	}
	if !strict && len(mixed) > 0 {
		f.note(finding.PlaintextFailover, f.Cluster, set+"Then local clients do not use these gateways",
			"names that are exported through a tunnel can also be sent to plaintext gateways: %s", finding.JoinFirst(mixed))
	}
	if strict && len(mixed) > 0 {
		f.note(finding.PlaintextExcluded, f.Cluster,
			"set isthmus.dev/gateway=tunnel on these Services, or security.requireTunnel in their clusters",
			"security.requireTunnel excludes the plaintext gateways of %s, even for failover", finding.JoinFirst(mixed))
	}
	if strict && local.Network != "" && !f.state.NetworkListed {
		f.note(finding.NetworkUnrestricted, f.Cluster, "list the clusters of this network in import.networks in watcher.yaml",
			"any cluster can claim network %s, and is then reached without encryption despite security.requireTunnel", local.Network)
	}
}
