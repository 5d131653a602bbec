package discovery

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/puzpuzpuz/xsync/v3"
)

// change is one write to the table on behalf of one cluster. Readers see it one key at a time: first additions, then
// references to them, and last the removal of what is no longer referenced. Table.Alias relies on this order.
type change struct {
	*Table
	packer        *packer      // the cluster's
	layoutChanged bool         // see Table.Layout
	names         []Key        // that have changed
	gone          map[Key]bool // names that no cluster has any more
	// claimants are the rows whose claims to a host may have changed, by host. Of
	// several with one key the last counts.
	claimants map[string][]*row
	// How many more names there are than before: in each namespace, and as aliases
	// below each domain.
	inNamespace, below map[string]int
	joined             []string // names and aliases that other clusters had before
}

// AliasParents is how many of the domains above an alias exist because of it: as many as a
// service's deepest name has labels below its zone (_port._proto.cluster.service.namespace). It
// bounds what an alias of 127 labels costs. The DNS plugin leaves out deeper aliases, because a
// denied domain denies all names below it (RFC 8020).
const AliasParents = 5

func (t *Table) begin(cluster string) *change {
	if t.packers[cluster] == nil {
		t.packers[cluster] = &packer{cluster: cluster, shapes: pool[Service]{}, counts: pool[[]ZoneCount]{}}
	}
	return &change{Table: t, packer: t.packers[cluster], gone: map[Key]bool{}, inNamespace: map[string]int{}, below: map[string]int{}}
}

// commit updates aliases and numbers after put and remove, and then deletes entries
// without candidates.
func (c *change) commit() {
	c.setClaims()
	applyCounts(c.parents, c.below)
	applyCounts(c.namespaces, c.inNamespace)
	for key := range c.gone {
		last, _ := c.services.LoadAndDelete(key)
		c.cache.drop(last)
	}
	if c.layoutChanged {
		c.packer.layout = c.layout.Add(1)
	}
	c.journal.add(c.names...)
}

// applyCounts adds changes to numbers, and deletes numbers that become 0.
func applyCounts(of *xsync.MapOf[string, int], changes map[string]int) {
	for name, by := range changes {
		if n, _ := of.Load(name); n+by == 0 {
			of.Delete(name)
		} else if by != 0 {
			of.Store(name, n+by)
		}
	}
}

// put sets the cluster's record.
func (c *change) put(s *Service) {
	key := s.Key()
	before, known := c.services.Load(key)
	if !known {
		c.inNamespace[s.Namespace]++
		before = &row{key: key}
	}
	next, record := &row{key: before.key, records: before.records}, c.packer.pack(s)
	if i := before.index(c.packer); i >= 0 {
		old := before.records[i]
		next.records = slices.Clone(next.records)
		next.records[i] = record
		c.layoutChanged = c.layoutChanged || !record.sameLayout(old)
		c.packer.release(old)
		c.noteClaims(next, old.aliases())
	} else {
		next.records, c.layoutChanged = append(next.records, record), true // readers of the row before don't look so far
		if known && c.Complete() {
			c.joined = append(c.joined, string(key))
		}
	}
	c.services.Store(next.key, next)
	c.cache.drop(before)
	c.names = append(c.names, next.key)
	c.noteClaims(next, s.Aliases)
}

// remove takes the cluster's record away, if there is one, and the row
// with its last one.
func (c *change) remove(key Key) {
	before, known := c.services.Load(key)
	if !known || c.gone[key] {
		return
	}
	i := before.index(c.packer)
	if i < 0 {
		return
	}
	c.layoutChanged, c.names = true, append(c.names, key)
	c.packer.release(before.records[i])
	next := &row{key: before.key, records: slices.Concat(before.records[:i], before.records[i+1:])}
	if len(next.records) == 0 {
		namespace, _ := key.Split()
		c.gone[key] = true
		c.inNamespace[namespace]--
	} else {
		c.services.Store(next.key, next)
		c.cache.drop(before)
	}
	c.noteClaims(next, before.records[i].aliases())
}

// countParents notes that an alias came or went in the domains above it.
func (c *change) countParents(host string, by int) {
	for range AliasParents {
		_, parent, found := strings.Cut(host, ".")
		if !found {
			return
		}
		c.below[parent] += by
		host = parent
	}
}

// claim is a service's claim to an alias, combined over all clusters that export the service with it.
type claim struct {
	key   Key
	since int64 // the oldest export's time, Unix seconds
	local bool  // the local cluster makes this claim
}

// compare orders the claims to a host; the first wins. The local cluster comes first, because remote clusters can
// claim anything; then the current holder; then the oldest export, as in KEP-1645. Exporters set their own timestamps,
// so an old one must not take an alias from its holder.
func (a claim) compare(b claim, holder Key) int {
	rank := func(c claim) (n int) {
		if !c.local {
			n = 2
		}
		if c.key != holder {
			n++
		}
		return n
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.since, b.since), cmp.Compare(a.key, b.key))
}

// claimOf is a row's claim to a host; ok is false if no candidate names it.
func claimOf(e *row, host, owner string) (c claim, ok bool) {
	c = claim{key: e.key, since: math.MaxInt64}
	for _, o := range e.records {
		if !slices.Contains(o.aliases(), host) {
			continue
		}
		ok = true
		c.local = c.local || o.shape.packer.cluster == owner
		if o.rare.exportedAt > 0 { // exports without a date come last
			c.since = min(c.since, o.rare.exportedAt)
		}
	}
	return c, ok
}

// noteClaims remembers hosts to which a row may have gained or lost a claim, for
// setClaims.
func (c *change) noteClaims(e *row, hosts []string) {
	if c.claimants == nil && len(hosts) > 0 { // most services have none
		c.claimants = map[string][]*row{}
	}
	for _, host := range hosts {
		c.claimants[host] = append(c.claimants[host], e)
	}
}

// setClaims updates the claims to the hosts that noteClaims has remembered. It sorts
// them once for each host, because all services of a cluster may claim the same one.
func (c *change) setClaims() {
	for host, entries := range c.claimants {
		latest := make(map[Key]*row, len(entries))
		for _, e := range entries {
			latest[e.key] = e
		}
		before, known := c.aliases.Load(host)
		holder := Key("")
		if known && c.Complete() {
			holder = before[0].key
		}
		after := slices.DeleteFunc(slices.Clone(before), func(o claim) bool { return latest[o.key] != nil })
		for _, e := range latest {
			if o, ok := claimOf(e, host, c.localCluster); ok {
				after = append(after, o)
			}
		}
		slices.SortFunc(after, func(a, b claim) int { return a.compare(b, holder) })
		if holder != "" && len(after) > len(before) {
			c.joined = append(c.joined, host)
		}
		if len(after) > 0 {
			c.aliases.Store(host, after)
			if !known {
				c.countParents(host, +1)
			}
		} else if known {
			c.aliases.Delete(host)
			c.countParents(host, -1)
		}
	}
}

// Prefer sets the local cluster. If several services claim an alias, the local one wins.
func (t *Table) Prefer(cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.localCluster == cluster {
		return
	}
	t.localCluster = cluster
	c := t.begin(cluster)
	t.aliases.Range(func(host string, claims []claim) bool {
		for _, o := range claims {
			if e, ok := t.services.Load(o.key); ok {
				c.noteClaims(e, []string{host})
			}
		}
		return true
	})
	c.commit()
}

// journal has the names that changed last.
type journal struct {
	mu     sync.Mutex
	length uint64    // of all that it ever had
	last   [1024]Key // a ring; 500 clusters fill it in ten seconds
}

// allKeys is the journal entry for a change of a cluster record.
const allKeys Key = ""

func (j *journal) add(names ...Key) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, name := range names {
		j.last[j.length%uint64(len(j.last))] = name
		j.length++
	}
}

// ChangedSince returns the names that have come, changed or gone since a mark, and the mark for the next call. The first
// mark is 0. If there are too many names, or a cluster's own record has changed, ok is false: look at all names then.
func (t *Table) ChangedSince(mark uint64) (names []Key, next uint64, ok bool) {
	j := &t.journal
	j.mu.Lock()
	defer j.mu.Unlock()
	size := uint64(len(j.last))
	if j.length-mark > size {
		return nil, j.length, false
	}
	for ; mark < j.length; mark++ {
		names = append(names, j.last[mark%size])
	}
	if slices.Contains(names, allKeys) {
		return nil, j.length, false
	}
	slices.Sort(names)
	return slices.Compact(names), j.length, true
}
