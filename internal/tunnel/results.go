package tunnel

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/internal/outlier"
)

// Result is what the requests to a port of a service have lately got from one cluster, through one tunnel Pod.
type Result struct {
	Service string `json:"service"`
	Subset  string `json:"subset,omitempty"`
	Port    uint16 `json:"port"`
	Cluster string `json:"cluster"` // "" for requests that no cluster could take
	outlier.Result
}

// Results returns those of the ports that are routed per request, and have had recent requests. Each name of a service has rows of
// its own. If there are too many, those with the most errors remain.
func (p *Process) Results() []Result {
	all := []Result{}
	for port, byCluster := range p.tunnel.Results().All() {
		for cluster, r := range byCluster {
			all = append(all, Result{Service: port.Service, Subset: port.Subset, Port: port.Port, Cluster: cluster, Result: r})
		}
	}
	slices.SortFunc(all, func(a, b Result) int {
		return cmp.Or(cmp.Compare(b.Errors, a.Errors), cmp.Compare(b.Requests, a.Requests))
	})
	return all[:min(len(all), MaxTrafficRows)]
}
