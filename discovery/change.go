package discovery

import (
	"slices"

	"github.com/puzpuzpuz/xsync/v3"
)

// change is one write to the table on behalf of one cluster: beginChange, any number of put and remove, then commit,
// all under the table's lock.
//
// Readers take no lock, and see a change one key at a time: first the new services, then the aliases that point to
// them, and last the removal of services to which no alias points any more. Table.Alias relies on this order.
type change struct {
	table  *Table
	packer *packer // packs the records of the cluster that writes, and identifies them in a row

	layoutChanged bool         // more than endpoint counts has changed: see Table.Layout
	changedKeys   []Key        // for Table.ChangedSince
	goneKeys      map[Key]bool // names that no cluster exports any more
	joined        []string     // names and aliases that the cluster adds, and that were in the table already

	claims          changedClaims  // the aliases that commit must update
	namespaceDeltas map[string]int // what commit must add to the number of names in each namespace
}

func (t *Table) beginChange(cluster string) *change {
	if t.packers[cluster] == nil {
		t.packers[cluster] = newPacker(cluster)
	}

	return &change{
		table:           t,
		packer:          t.packers[cluster],
		goneKeys:        map[Key]bool{},
		namespaceDeltas: map[string]int{},
	}
}

// put adds or replaces the cluster's record of a service.
// Readers may be using the name's row, so it makes a new one.
func (c *change) put(s *Service) {
	key := s.Key()
	before, known := c.table.services.Load(key)
	if !known {
		c.namespaceDeltas[s.Namespace]++
		before = &row{key: key}
	}

	next := &row{key: before.key, records: before.records}
	record := c.packer.pack(s)
	if i := before.indexOf(c.packer); i >= 0 {
		old := before.records[i]
		next.records = slices.Clone(next.records)
		next.records[i] = record
		c.layoutChanged = c.layoutChanged || !record.sameLayout(old)
		c.packer.release(old)
		c.claims.add(next, old.aliases())
	} else {
		// The two rows may share an array: readers of the old one never look beyond its length.
		next.records = append(next.records, record)
		c.layoutChanged = true
		if known && c.table.Complete() {
			c.joined = append(c.joined, string(key))
		}
	}

	c.table.services.Store(next.key, next)
	c.table.cache.drop(before) // also drops the routing decisions cached in the old Entry
	c.changedKeys = append(c.changedKeys, next.key)
	c.claims.add(next, s.Aliases)
}

// remove deletes the cluster's record of a service, if there is one. If it was the last record of its name, the row
// stays until commit.
func (c *change) remove(key Key) {
	before, known := c.table.services.Load(key)
	if !known || c.goneKeys[key] {
		return
	}
	i := before.indexOf(c.packer)
	if i < 0 {
		return
	}

	c.layoutChanged = true
	c.changedKeys = append(c.changedKeys, key)
	c.packer.release(before.records[i])

	next := &row{key: before.key, records: slices.Concat(before.records[:i], before.records[i+1:])}
	if len(next.records) == 0 {
		namespace, _ := key.Split()
		c.goneKeys[key] = true
		c.namespaceDeltas[namespace]--
	} else {
		c.table.services.Store(next.key, next)
		c.table.cache.drop(before)
	}
	c.claims.add(next, before.records[i].aliases())
}

// commit finishes the change. It updates the aliases and counts first, and only then deletes the names that are gone.
func (c *change) commit() {
	contested := c.table.updateAliasesLocked(c.claims)
	c.joined = append(c.joined, contested...)
	applyCounts(c.table.namespaces, c.namespaceDeltas)

	for key := range c.goneKeys {
		last, _ := c.table.services.LoadAndDelete(key)
		c.table.cache.drop(last)
	}

	if c.layoutChanged {
		c.packer.layout = c.table.layout.Add(1)
	}
	c.table.journal.add(c.changedKeys...)
}

// applyCounts adds deltas to counts, and deletes the counts that become 0.
func applyCounts(counts *xsync.MapOf[string, int], deltas map[string]int) {
	for name, delta := range deltas {
		count, _ := counts.Load(name)
		if count+delta == 0 {
			counts.Delete(name)
		} else if delta != 0 {
			counts.Store(name, count+delta)
		}
	}
}
