package discovery

// Incarnation tells apart the clusters that have had one name. It has both parts of [Cluster.InstanceID], so that an upgrade, which
// only adds the instance, is not taken for a replacement. An empty field is unknown.
type Incarnation struct{ UID, Instance string }

// Incarnation returns the cluster's, or the zero value for nil.
func (c *Cluster) Incarnation() Incarnation {
	if c == nil {
		return Incarnation{}
	}
	if c.Knows(Instanced) {
		return Incarnation{UID: c.UID, Instance: c.InstanceID()}
	}
	return Incarnation{UID: c.UID, Instance: c.Instance}
}

// IncarnationOf returns that of the cluster which has a name now, or the zero value if none has.
func (t *Table) IncarnationOf(cluster string) Incarnation {
	return FindCluster(*t.Records(), cluster).Incarnation()
}

// Contradicts reports whether the two certainly belong to different clusters.
func (i Incarnation) Contradicts(other Incarnation) bool {
	differ := func(a, b string) bool { return a != "" && b != "" && a != b }
	return differ(i.UID, other.UID) || differ(i.Instance, other.Instance)
}
