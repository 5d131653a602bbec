package discovery

// Incarnation tells a cluster from an earlier or later one with the same name, such as after a rebuild. UID may be
// declared in watcher.yaml, and then survives a rebuild. Instance is the UID that the cluster would otherwise have.
//
// An empty field is unknown. Older releases publish no instance, so the fields are compared separately: an upgrade,
// which only adds the instance, must not be taken for a replacement.
type Incarnation struct{ UID, Instance string }

// Incarnation returns the cluster's incarnation, or the zero value for nil.
func (c *Cluster) Incarnation() Incarnation {
	if c == nil {
		return Incarnation{}
	}
	// An empty c.Instance means "the same as the UID" if the cluster's release publishes instances, and else "unknown".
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
