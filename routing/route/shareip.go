package route

import (
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file says when a service needs share IPs, and names them.
//
// kube-proxy knows no weights: a virtual IP that forwards to the gateways of several clusters divides its connections by their number.
// So if a user has set the shares, each cluster with one gets a further virtual IP, its share IP, and DNS draws among those.
// While its cluster gets no traffic, a share IP forwards as the service's virtual IP does, so clients that have cached it fail over.
//
// Package answer fills in the [Shares], package virtual plans the addresses, and package status reports the weights that are lost.

// A key is CLUSTER.-.NAME.NAMESPACE. No cluster is named "-", so it differs from the key of a member. Keep the form: other
// versions read it, and the name of the virtual IP's Service derives from it.
const separator = ".-."

// ShareKey returns the key of a cluster's share IP among the virtual IPs.
func ShareKey(cluster string, service discovery.Key) discovery.Key {
	return discovery.Key(cluster + separator + string(service))
}

// SplitShareKey is the inverse of Key. For any other virtual IP it returns "" and the key itself.
func SplitShareKey(key discovery.Key) (cluster string, service discovery.Key) {
	cluster, rest, isShareIP := strings.Cut(string(key), separator)
	if !isShareIP {
		return "", key
	}
	return cluster, discovery.Key(rest)
}

// Shares describes the clusters behind a service's virtual IP.
type Shares struct {
	// Clusters get its traffic now.
	Clusters []string
	// AreSet reports that a distribute rule or isthmus.dev/weight applies.
	AreSet bool
	// IsAlways and HasAffinity are the reasons for which a name keeps one address.
	IsAlways, HasAffinity bool
	// IsIncomplete reports that the shares are drawn, and one of Clusters has no share IP.
	IsIncomplete bool
	// HasGatewayWeights reports that the gateways within one of Clusters have different weights.
	HasGatewayWeights bool
}

// AreDrawn reports whether DNS returns the share IPs that exist.
func (s Shares) AreDrawn() bool { return s.AreSet && !s.IsAlways && !s.HasAffinity }

// NeedIPs reports whether share IPs are missing that would make a difference.
func (s Shares) NeedIPs() bool { return s.IsIncomplete && len(s.Clusters) > 1 }
