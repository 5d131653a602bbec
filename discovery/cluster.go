package discovery

import (
	"cmp"
	"fmt"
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
	Features     []string  // what that binary supports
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

// Locality is where something runs, from wide to narrow. The meaning is that
// of Envoy's core.v3.Locality and Istio's locality: a region holds zones, a
// zone holds subzones. An empty field is "unknown" and matches nothing.
type Locality struct {
	Region, Zone, Subzone string
}

// ParseLocality reads "region", "region/zone" or "region/zone/subzone", the
// form Istio uses. The empty string is the unknown locality. Segments are
// limited to 63 bytes of letters, digits, '-', '_' and '.', which is what a
// Kubernetes label value allows.
func ParseLocality(s string) (Locality, error) {
	if s == "" {
		return Locality{}, nil
	}

	parts := strings.Split(s, "/")
	if len(parts) > 3 {
		return Locality{}, fmt.Errorf("locality %w", fmt.Errorf("%.80q: has %d segments, want region[/zone[/subzone]]", s, len(parts)))
	}
	for _, p := range parts {
		if err := ValidLabelValue(p); err != nil {
			return Locality{}, fmt.Errorf("locality %w", fmt.Errorf("%.80q: segment %.80q: %w", s, p, err))
		}
	}

	parts = append(parts, "", "")
	return Locality{Region: parts[0], Zone: parts[1], Subzone: parts[2]}, nil
}

// String is the form that ParseLocality reads; "" for the unknown locality.
func (l Locality) String() string {
	switch {
	case l.Subzone != "":
		return l.Region + "/" + l.Zone + "/" + l.Subzone
	case l.Zone != "":
		return l.Region + "/" + l.Zone
	}
	return l.Region
}

// Validate checks that no narrow field is set under an empty wide one, and
// that each field is a label value.
func (l Locality) Validate() error {
	lacksRegion := l.Region == "" && l.Zone != ""
	lacksZone := l.Zone == "" && l.Subzone != ""
	if lacksRegion || lacksZone {
		return fmt.Errorf("locality %.80q: a zone needs a region and a subzone needs a zone", l.Region+"/"+l.Zone+"/"+l.Subzone)
	}

	_, err := ParseLocality(l.String())
	return err
}

// Clusters are upgraded one at a time. Each lists in Cluster.Features what its build supports, so that the others know
// what they can rely on.

// Instanced means that the cluster publishes [Cluster.Instance]. Only with this feature does an empty Instance mean
// "the same as the UID" instead of "unknown".
const Instanced = "instance"

// Features returns the features of this build. Only 4da71871 reads the first eight: its `isthmus status` fails if a remote
// cluster lacks one.
func Features() []string {
	return []string{"tolerant", "drain", "revoke", "close", "relay", "identity", "priority", "max-requests", Instanced}
}

// Knows reports whether the cluster's watchers support a feature. Its agents may lag behind during a rollout.
func (c *Cluster) Knows(feature string) bool { return slices.Contains(c.Features, feature) }

// Incarnation tells a cluster from an earlier or later one with the same name, such as after a rebuild. UID may be
// declared in watcher.yaml, and then survives a rebuild. Instance is the UID that the cluster would otherwise have.
//
// An empty field is unknown. Stored data: the records of builds without [Instanced] have no instance. So the fields are
// compared separately: a later record that only adds the instance must not be taken for a replacement.
type Incarnation struct{ UID, Instance string }

// Incarnation returns the cluster's incarnation, or the zero value for nil.
func (c *Cluster) Incarnation() Incarnation {
	if c == nil {
		return Incarnation{}
	}
	// An empty c.Instance means "the same as the UID". Stored data: in a record without the feature, it means "unknown".
	if c.Knows(Instanced) {
		return Incarnation{UID: c.UID, Instance: c.InstanceID()}
	}
	return Incarnation{UID: c.UID, Instance: c.Instance}
}

// IncarnationOf returns the incarnation of the cluster with a name, or the zero value if there is none.
func (t *Table) IncarnationOf(cluster string) Incarnation {
	return FindCluster(*t.Records(), cluster).Incarnation()
}

// Contradicts reports whether two incarnations certainly belong to different clusters.
func (i Incarnation) Contradicts(other Incarnation) bool {
	differ := func(a, b string) bool { return a != "" && b != "" && a != b }
	return differ(i.UID, other.UID) || differ(i.Instance, other.Instance)
}
