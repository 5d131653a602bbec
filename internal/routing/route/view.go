// Package route decides how a cluster is reached: locally, over a shared network, at a gateway, or through the tunnel and which relays.
// DNS, virtual IPs, health checks, the tunnel and status read its results, so they cannot disagree. Package locality then chooses
// among the clusters.
//
// [View.Classify] reads only records, so that virtual IPs and status do not change with each health check. [View.Resolve] adds the
// addresses and their health. The package is pure.
package route

import (
	"net/netip"

	"github.com/isthmus-dns/isthmus/discovery"
)

// View is the clusterset as the clients of one cluster see it. It is immutable.
type View struct {
	viewer  discovery.Viewer
	records []*discovery.Cluster
	local   *discovery.Cluster // the viewer's record
	fit     func(netip.Addr) bool
	live    Live
}

// Live is what one cluster's watchers have found out. Only hops and paths depend on it.
type Live struct {
	Cluster  string // the watchers'
	Table    *discovery.Table
	Gateways *discovery.GatewayStates
	// Taken holds remote addresses that conflict with something in that cluster.
	Taken discovery.Taken
}

// New returns a viewer's view of the clusters' records, which are sorted by name.
func New(viewer *discovery.Viewer, records []*discovery.Cluster, live Live) *View {
	v := &View{viewer: *viewer, records: records, live: live, fit: discovery.FitFrom(discovery.FindCluster(records, viewer.Cluster))}
	v.local = v.Record(viewer.Cluster)
	return v
}

// Of returns the view of a cluster whose settings and health checks do not matter.
func Of(table *discovery.Table, cluster string) *View {
	v := New(&discovery.Viewer{Cluster: cluster}, *table.Records(), Live{})
	v.viewer.Network = v.local.Network
	return v
}

// From returns the view of another viewer, with the same health checks. One outside all clusters avoids the same addresses as v.
func (v *View) From(viewer *discovery.Viewer) *View {
	other := New(viewer, v.records, v.live)
	if viewer.Cluster == "" {
		other.fit = v.fit
	}
	return other
}

// Local returns the viewer's record.
func (v *View) Local() *discovery.Cluster { return v.local }

// Record returns a cluster's record. A service may be in the table a moment before that: then only the name is known.
func (v *View) Record(cluster string) *discovery.Cluster {
	if c := discovery.FindCluster(v.records, cluster); c != nil {
		return c
	}
	return &discovery.Cluster{Name: cluster}
}

// Fit reports whether the viewer's clients may be sent to an address of a remote cluster.
func (v *View) Fit(a netip.Addr) bool { return v.fit(a) }
