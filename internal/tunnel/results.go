package tunnel

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// Results returns those of the ports that are routed per request, and have had recent requests. Each name of a service has rows of
// its own. If there are too many, those with the most errors remain.
func (p *Process) Results() []report.Result {
	all := []report.Result{}
	for port, byCluster := range p.tunnel.Results().All() {
		for cluster, r := range byCluster {
			all = append(all, report.Result{Service: port.Service, Subset: port.Subset, Port: port.Port, Cluster: cluster, Result: r})
		}
	}
	slices.SortFunc(all, func(a, b report.Result) int {
		return cmp.Or(cmp.Compare(b.Errors, a.Errors), cmp.Compare(b.Requests, a.Requests))
	})
	return all[:min(len(all), report.MaxTrafficRows)]
}
