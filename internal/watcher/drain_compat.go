package watcher

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// Clusters that run the first release of Isthmus ignore the drain flag in a record. To move their traffic away from a
// drained service, the publisher hides the service's endpoints from them.

// servicesToHide returns the local services that are drained, singly or with the whole cluster, and that another
// cluster can serve. It returns nil if all clusters support the drain flag.
func (w *Watcher) servicesToHide() (services []discovery.Key) {
	records := *w.table.Records()
	local := discovery.FindCluster(records, w.config.Cluster)
	if local == nil {
		return nil
	}

	// This runs at every poll, so two cheap tests come before the scan of the table.
	ignoresDrain := func(c *discovery.Cluster) bool { return c != local && !c.Knows(discovery.Drainable) }
	if !slices.ContainsFunc(records, ignoresDrain) {
		return nil
	}

	samples := w.table.Shapes(local.Name) // one service for each combination of settings
	isAnyDrained := slices.ContainsFunc(samples, func(s discovery.Shape) bool { return local.Drained || s.Service.Drained })
	if !isAnyDrained {
		return nil
	}

	w.table.Scan(func(e *discovery.Entry) bool {
		localService := e.Candidate(local.Name)
		isDrained := localService != nil && (local.Drained || localService.Drained)
		if isDrained && w.canServeRemotely(e.Key) {
			services = append(services, e.Key)
		}
		return true
	})
	return services
}
