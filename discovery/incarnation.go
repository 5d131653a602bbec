package discovery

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
