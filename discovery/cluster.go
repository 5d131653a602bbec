package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/ipfamily"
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
	Tunnel       []Gateway // where the tunnels of other clusters reach this one's; none: it has no tunnel
	Version      string    // of the binary that published this; "" for the first release
	Features     []string  // what that binary supports beyond the first release
	Drained      bool      // gets no traffic while another cluster is available
	// CloseAt is when tunnels close their older connections to a drained cluster, if another one can serve them. Unix seconds; 0: never.
	CloseAt int64
	// Via are the relays of a private cluster, which accepts no connections. Its Tunnel is [RelayGateways].
	Via []Relay
	// Relay reports that the cluster relays for private ones.
	Relay bool
	// Instance tells apart clusters that declare the same UID. It is the UID that the cluster would have otherwise, and "" if that is
	// the same, or if its release lacks [Instanced].
	Instance string
}

// InstanceID returns what distinguishes the cluster from a predecessor or successor of the same name.
func (c *Cluster) InstanceID() string { return cmp.Or(c.Instance, c.UID) }

// Tolerant is the feature of clusters that leave out what they can't read of a record or part. Others
// refuse all changes of a cluster that publishes an item of more than 16 KiB.
const Tolerant = "tolerant"

// Drainable is the feature of clusters that know what Drained means. Others see no endpoints of a drained
// service that another cluster serves.
const Drainable = "drain"

// Revocable is the feature of versions that refuse revoked certificates and expired invitations.
const Revocable = "revoke"

// Closable is the feature of versions whose tunnels honour CloseAt.
const Closable = "close"

// Relayed is the feature of versions that reach private clusters.
const Relayed = "relay"

// Identifying is the feature of versions that know rules for namespaces and service accounts.
const Identifying = "identity"

// Prioritizing is the feature of versions that follow [Failover], apart from its MaxRequests.
const Prioritizing = "priority"

// Limiting is the feature of versions whose tunnels follow [Failover.MaxRequests].
const Limiting = "max-requests"

// Instanced is the feature of versions that publish [Cluster.Instance], so that "" means that it equals the UID.
const Instanced = "instance"

// Features returns what this version understands.
func Features() []string {
	return []string{Tolerant, Drainable, Revocable, Closable, Relayed, Identifying, Prioritizing, Limiting, Instanced}
}

// Knows reports whether the cluster's watchers support a feature. Check it before using a new feature with that
// cluster. Its agents may be older during a rollout; they report their own features to their watcher.
func (c *Cluster) Knows(feature string) bool { return slices.Contains(c.Features, feature) }

// FindCluster returns a cluster of a list that is sorted by name, nil if it is not there.
func FindCluster(records []*Cluster, name string) *Cluster {
	i, found := slices.BinarySearchFunc(records, name, func(c *Cluster, name string) int { return strings.Compare(c.Name, name) })
	if !found {
		return nil
	}
	return records[i]
}

// GatewaysFor are the gateways of a service of this cluster: its own, those of the set it
// names, or the cluster's tunnel, which takes no clients but only other tunnels. Nil when
// there are none.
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

// Viewer says where clients are, and by which policy they are sent to clusters.
// It is immutable.
type Viewer struct {
	Cluster  string // "" for clients in no cluster
	Network  string
	Locality Locality
	// Routing is the cluster's routing policy as package locality encodes it.
	Routing string
	// VirtualIPs is the cluster's `import.virtualIPs`.
	VirtualIPs VirtualIPs
	// Taken lists remote gateway addresses that conflict with something in this cluster; see [ParseTaken]. It is a
	// string so that Viewer stays comparable.
	Taken string
	// RequireTunnel keeps clients from plaintext gateways of a name that any cluster exports through its tunnel.
	RequireTunnel bool
	// CloseDenied, RestrictReports, AccessLog and KeepIdentities are the settings of the cluster's tunnels with those names.
	CloseDenied     bool
	RestrictReports bool
	AccessLog       string
	KeepIdentities  time.Duration // 0: the default
	// RequestRules are those of the cluster's VirtualServices, as package httprule encodes them.
	RequestRules string
	// IPFamilies are those of the clients. If they are unknown, the CIDRs of the cluster's record decide.
	IPFamilies ipfamily.Clients
	// Publish has the settings of name servers, as package publish encodes them.
	Publish string
}

// RulesUnknown stands for the RequestRules of a watcher that has not read its cluster yet. Tunnels keep theirs.
const RulesUnknown = "null"

// VirtualIPs selects which clients get a service's virtual IP: a local Service that forwards to remote gateways.
type VirtualIPs uint8

// The choices; the numbers are those of the wire.
const (
	VirtualIPsNeeded VirtualIPs = 0 // those that are sent to other clusters, if gateways there have other ports
	VirtualIPsAlways VirtualIPs = 1 // all
	VirtualIPsNever  VirtualIPs = 2
)

// MaxVirtualIPs limits the virtual IPs of a cluster. So many, with the longest names, fit the
// message that tells agents of them.
const MaxVirtualIPs = 5_000

// MaxVirtualPorts limits the ports of virtual IPs that route to the local tunnel. They are sent in the same message.
const MaxVirtualPorts = 16_000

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
	if l.Region == "" && (l.Zone != "" || l.Subzone != "") || l.Zone == "" && l.Subzone != "" {
		return fmt.Errorf("locality %.80q: a zone needs a region and a subzone needs a zone", l.Region+"/"+l.Zone+"/"+l.Subzone)
	}
	_, err := ParseLocality(l.String())
	return err
}
