package discovery

import (
	"maps"

	"github.com/isthmus-dns/isthmus/internal/model/sighting"
)

var noSightings = &sighting.Reports{}

// Sightings returns what each cluster has last reported about the ingresses of published hosts, however long ago. The pointer is the
// same until a report changes.
func (t *Table) Sightings() *sighting.Reports {
	if all := t.sightings.Load(); all != nil {
		return all
	}
	return noSightings
}

func (t *Table) applySightingsLocked(cluster string, u *Update) {
	before := *t.Sightings()
	if u.Sightings == nil && !u.Whole || u.Sightings.Equal(before[cluster]) {
		return
	}

	all := maps.Clone(before)
	all[cluster] = u.Sightings
	if len(u.Sightings) == 0 {
		delete(all, cluster)
	}
	t.sightings.Store(&all)
}
