package route

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
)

// SingleWriters follows the services of a table that may have one writer. The zero value is ready for use. It is not safe
// for concurrent use.
type SingleWriters struct {
	mark     uint64                     // of the table's journal
	clusters map[discovery.Key][]string // those that export each service
}

// Update reads what has changed in the table since the last call.
func (w *SingleWriters) Update(table *discovery.Table) {
	add := func(e *discovery.Entry) bool {
		if MayHaveOneWriter(e) {
			for _, export := range e.Candidates {
				w.clusters[e.Key] = append(w.clusters[e.Key], export.Cluster)
			}
		}
		return true
	}

	changed, mark, isComplete := table.ChangedSince(w.mark)
	w.mark = mark
	if !isComplete || w.clusters == nil {
		w.clusters = map[discovery.Key][]string{}
		table.Scan(add)
		return
	}
	for _, key := range changed {
		delete(w.clusters, key)
	}
	table.Visit(changed, add)
}

// ExportedBy returns the services that any of some clusters export, sorted.
func (w *SingleWriters) ExportedBy(matches func(cluster string) bool) (keys []discovery.Key) {
	for key, clusters := range w.clusters {
		if slices.ContainsFunc(clusters, matches) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}
