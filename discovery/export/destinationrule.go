package export

import "github.com/isthmus-dns/isthmus/discovery/locality"

// RoutingRule is the routing that a DestinationRule sets for a service, for clients in the local cluster.
type RoutingRule struct {
	locality.Override
	By string // the rule's origin, such as "DestinationRule shop/web"
}
