package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/finding"
	"github.com/isthmus-dns/isthmus/internal/status/impact"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

// maxAffected bounds each list of services in a Status.
const maxAffected = 100

// world returns what package impact needs. A watcher that is not ready judges nothing.
func (s *State) world() *impact.World {
	hasTunnel := slices.ContainsFunc(*s.Table.Records(), func(c *discovery.Cluster) bool {
		return s.Viewer != nil && c.Name == s.Viewer.Cluster && len(c.Tunnel) > 0
	})
	w := &impact.World{
		Table: s.Table, Viewer: s.Viewer, Faults: map[discovery.Key][]tunnel.Fault{}, Troubled: map[string]int{}, Revoked: s.RevokedClusters,
		NoTunnel:     hasTunnel && s.Tunnels != nil && len(s.Tunnels) == 0 && s.Clients == nil,
		NoIdentities: !s.Pods.Disabled && !s.Pods.Confirmed.IsZero() && time.Since(s.Pods.Confirmed) > s.KeepIdentities,
	}
	if s.Ready {
		w.Decider = s.Decider
	}
	for _, f := range slices.SortedFunc(slices.Values(s.Faults), func(a, b tunnel.Fault) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Cluster, b.Cluster))
	}) {
		w.Faults[discovery.Key(f.Service)] = append(w.Faults[discovery.Key(f.Service)], f)
	}
	for cluster, checks := range s.Checks.All() {
		for _, r := range checks {
			if r.Status == probe.Down {
				w.Troubled[cluster]++
			}
		}
	}
	return w
}

// obstacles has the words for each reason, and the codes of the findings that explain it, if any do.
var obstacles = map[impact.Reason]struct {
	text, remedy string
	causes       []finding.Code
}{
	impact.NoLocalTunnel: {"the local tunnel is down", "check the Pods of isthmus-tunnel", []finding.Code{"TunnelNotReady"}},
	impact.Unreachable: {
		"its tunnel or gateways fail their health checks", "run `isthmus gateways` for the reason",
		[]finding.Code{"ClusterUnreachable", "TunnelUnreachable", "RelayedPathDown", "GatewayUnreachable"},
	},
	impact.Revoked:      {"its certificates were revoked", "export the services from another cluster, or readmit it with `isthmus connect` or `isthmus pki issue`", nil},
	impact.Unidentified: {"local clients have no identity", "check the API server", []finding.Code{"PodListStale"}},
	impact.Refusing:     {"all servers refuse connections", "check that their Pods listen on the Service's target port", nil},
	impact.Failing:      {"all servers reply with errors or not at all", "read the logs of their Pods, and see `isthmus calls`", nil},
	impact.Unready:      {"no Pod is ready", "check their Pods there with `kubectl get pods`", nil},
	impact.NoPath:       {"there is no path to it", "run `isthmus explain` for the reason", nil},
	impact.Unresolved:   {"its gateway's host name has no address", "run `isthmus gateways` for the reason", []finding.Code{finding.GatewayUnresolved}},
	impact.ScaledToZero: {"no Pod is left for its recent clients", "scale it up. If this is intended, the problem ends 15 minutes after the last client", nil},
}

func nameOf(s impact.Service) string {
	namespace, name := s.Name.Split()
	if s.Port != 0 {
		return fmt.Sprintf("%s/%s:%d", namespace, name, s.Port)
	}
	return namespace + "/" + name
}

// checkOutages reports the unavailable services, once for each cause. It follows the checks that find those.
func (f *findings) checkOutages() {
	all := f.state.impact.Unavailable
	f.Unavailable, f.MoreUnavailable = all[:min(len(all), maxAffected)], max(len(all)-maxAffected, 0)
	names := map[impact.Obstacle][]string{}
	for _, s := range all {
		isEmpty := func(o impact.Obstacle) bool { return o.Reason == impact.ScaledToZero }
		blamed := slices.DeleteFunc(slices.Clone(s.Obstacles), isEmpty)
		if len(blamed) == 0 {
			blamed = s.Obstacles[:1]
		}
		for _, o := range blamed {
			names[o] = append(names[o], nameOf(s))
		}
	}
	byCause := map[int][]string{}
	for _, o := range slices.SortedFunc(maps.Keys(names), func(a, b impact.Obstacle) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Reason, b.Reason))
	}) {
		about := obstacles[o.Reason]
		explains := func(c finding.Finding) bool {
			isLocal := o.Reason == impact.NoLocalTunnel || o.Reason == impact.Unidentified
			return slices.Contains(about.causes, c.Code) && (isLocal || c.Subject.Cluster == o.Cluster)
		}
		i := slices.IndexFunc(f.all, func(c finding.Finding) bool { return explains(c) && c.Severity == finding.Problem })
		if i < 0 {
			i = slices.IndexFunc(f.all, explains)
		}
		if i >= 0 {
			byCause[f.rootOf(i)] = append(byCause[f.rootOf(i)], names[o]...)
			continue
		}
		f.add("ServiceUnavailable", o.Cluster, about.remedy, "%s: %s, so no cluster can serve %s", o.Cluster, about.text, finding.JoinFirst(names[o]))
	}
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		slices.Sort(byCause[cause])
		f.add("ServiceUnavailable", f.all[cause].Subject.Cluster, "", "no cluster can serve %s", finding.JoinFirst(slices.Compact(byCause[cause])))
		f.link(len(f.all)-1, cause)
	}
}

// checkFailovers notes the services that have failed over, and those that are off without harm. Other checks report local ones.
func (f *findings) checkFailovers() {
	all := f.state.impact.FailedOver
	f.FailedOver = all[:min(len(all), maxAffected)]
	var moved, dormant []string
	imported := map[discovery.Key]bool{}
	for _, im := range f.state.Imports {
		imported[discovery.Key(im.Name)] = im.State == answer.ImportRemote
	}
	for _, s := range all {
		if !imported[s.Name] {
			moved = append(moved, fmt.Sprintf("%s (from %s to %s)", nameOf(s), s.Obstacles[0].Cluster, finding.JoinFirst(s.ServedBy)))
		}
	}
	for _, s := range f.state.impact.Dormant {
		if !slices.ContainsFunc(s.Obstacles, func(o impact.Obstacle) bool { return o.Cluster == f.Cluster }) {
			dormant = append(dormant, nameOf(s))
		}
	}
	if len(moved) > 0 {
		f.note("ServiceFailedOver", f.Cluster, "new connections return by themselves. `isthmus explain` has the reason", "services have failed over: %s", finding.JoinFirst(moved))
	}
	if len(dormant) > 0 {
		f.note("ServiceDormant", f.Cluster, "run `isthmus explain` for the reason, unless they are starting or scaled to zero on purpose",
			"not served, and without known clients: %s", finding.JoinFirst(dormant))
	}
}

// explainObstacle returns why local clients cannot use an export that has ready endpoints, or "".
func explainObstacle(all []impact.Obstacle, cluster string) string {
	for _, o := range all {
		if o.Cluster == cluster && slices.Contains([]impact.Reason{impact.Unreachable, impact.Refusing, impact.Failing}, o.Reason) {
			return obstacles[o.Reason].text + ": " + obstacles[o.Reason].remedy
		}
	}
	return ""
}
