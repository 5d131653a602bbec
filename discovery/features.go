package discovery

import "slices"

// Clusters are upgraded one at a time. Each lists in Cluster.Features what its release supports beyond the first one,
// so that the others know what they can rely on.

// Features returns the features of this version.
func Features() []string {
	return []string{Tolerant, Drainable, Revocable, Closable, Relayed, Identifying, Prioritizing, Limiting, Instanced}
}

// Knows reports whether the cluster's watchers support a feature. Check it before using a new feature with that
// cluster. Its agents may be older during a rollout; they report their own features to their watcher.
func (c *Cluster) Knows(feature string) bool { return slices.Contains(c.Features, feature) }

// Tolerant is the feature of clusters that leave out what they can't read of a record or part. Others
// refuse all changes of a cluster that publishes an item of more than 16 KiB.
const Tolerant = "tolerant"

// Drainable is the feature of clusters that honour [Cluster.Drained]. For the sake of older ones, a drained cluster
// hides the endpoints of each service that another cluster serves.
const Drainable = "drain"

// Revocable is the feature of versions that refuse revoked certificates and expired invitations.
const Revocable = "revoke"

// Closable is the feature of versions whose tunnels honour [Cluster.CloseAt].
const Closable = "close"

// Relayed is the feature of versions that reach private clusters.
const Relayed = "relay"

// Identifying is the feature of versions that know rules for namespaces and service accounts.
const Identifying = "identity"

// Prioritizing is the feature of versions that follow [Failover], apart from its MaxRequests.
const Prioritizing = "priority"

// Limiting is the feature of versions whose tunnels follow [Failover.MaxRequests].
const Limiting = "max-requests"

// Instanced is the feature of versions that publish [Cluster.Instance]. Only with this feature does an empty
// Instance mean "the same as the UID" instead of "unknown".
const Instanced = "instance"
