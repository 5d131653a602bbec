package discovery

import "slices"

// Clusters are upgraded one at a time. Each lists in Cluster.Features what its build supports, so that the others know
// what they can rely on.

// The features of c04442a2. Keep sending all of them: c04442a2 takes a cluster without one for too old. It then refuses
// `isthmus drain`, hides the endpoints of drained services, reports problems, or misses that the cluster was replaced.
const (
	Tolerant     = "tolerant"     // leaves out what it cannot read of a record or part
	Drainable    = "drain"        // honours [Cluster.Drained]
	Revocable    = "revoke"       // refuses revoked certificates and expired invitations
	Closable     = "close"        // its tunnels honour [Cluster.CloseAt]
	Relayed      = "relay"        // reaches private clusters
	Identifying  = "identity"     // knows rules for namespaces and service accounts
	Prioritizing = "priority"     // follows [Failover], apart from its MaxRequests
	Limiting     = "max-requests" // its tunnels follow [Failover.MaxRequests]

	// Instanced means that the cluster publishes [Cluster.Instance]. Only with this feature does an empty Instance mean
	// "the same as the UID" instead of "unknown".
	Instanced = "instance"
)

// requiredFeatures are those of c04442a2, the oldest build that may run in a clusterset. Add a new feature to Features
// only, or clusters that run c04442a2 would count as too old.
var requiredFeatures = []string{Tolerant, Drainable, Revocable, Closable, Relayed, Identifying, Prioritizing, Limiting, Instanced}

// Features returns the features of this build.
func Features() []string { return slices.Clone(requiredFeatures) }

// Knows reports whether the cluster's watchers support a feature. Check it before using one that c04442a2 lacks with that
// cluster. Its agents may lag behind during a rollout; they report their own features to their watcher.
func (c *Cluster) Knows(feature string) bool { return slices.Contains(c.Features, feature) }

// IsTooOld reports whether the cluster lacks a feature of c04442a2. It returns false if the cluster's own record is not
// known: the table then has one with only the name, whereas each published record has a UID.
func (c *Cluster) IsTooOld() bool {
	isMissing := func(feature string) bool { return !c.Knows(feature) }
	return c.UID != "" && slices.ContainsFunc(requiredFeatures, isMissing)
}
