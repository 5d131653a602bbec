package discovery

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

// An alias is an additional host name of a service, such as www.shop.example. Several services may claim the same
// alias. It resolves to only one of them, its holder.

// Alias returns the entry for an alias host (lower case, no trailing dot), or nil. If several services claim it, the
// local one wins (see Prefer). Otherwise the holder keeps it for as long as it claims it. Before SetLoaded, the oldest
// export wins.
func (t *Table) Alias(host string) *Entry {
	for {
		claims, ok := t.aliases.Load(host)
		if !ok {
			return nil
		}
		if e := t.Lookup(claims[0].key); e != nil {
			return e
		}
		// The alias has moved since its claims were read: a change deletes a service
		// only after its claims.
	}
}

// AliasBelow reports whether an alias lies below a domain (lower case, no
// trailing dot), at most five labels down: "shop.example" is there because of
// "www.shop.example", even if nothing has that name.
func (t *Table) AliasBelow(domain string) bool {
	_, ok := t.aliasParents.Load(domain)
	return ok
}

// AliasParents is how many parent domains of an alias exist in the DNS because of it. That is as many labels as a
// service's deepest name has below its zone (_port._proto.cluster.service.namespace). It bounds the cost of an alias
// with 127 labels. The DNS plugin leaves out deeper aliases, because NXDOMAIN for a domain denies all names below it
// (RFC 8020).
const AliasParents = 5

// Prefer sets the local cluster. If several services claim an alias, the local one wins.
func (t *Table) Prefer(cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.localCluster == cluster {
		return
	}
	t.localCluster = cluster

	// The order of the claims depends on the local cluster, so all are sorted again.
	c := t.beginChange(cluster)
	t.aliases.Range(func(host string, claims []claim) bool {
		for _, claimed := range claims {
			if r, ok := t.services.Load(claimed.key); ok {
				c.noteClaims(r, []string{host})
			}
		}
		return true
	})
	c.commit()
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
	return cmp.Or(
		trueFirst(a.local, b.local),
		trueFirst(a.key == holder, b.key == holder),
		cmp.Compare(a.since, b.since),
		cmp.Compare(a.key, b.key),
	)
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// claimOf returns a row's claim to a host. ok is false if none of its records has that alias.
func claimOf(r *row, host, localCluster string) (c claim, ok bool) {
	c = claim{key: r.key, since: math.MaxInt64}
	for _, record := range r.records {
		if !slices.Contains(record.aliases(), host) {
			continue
		}

		ok = true
		c.local = c.local || record.shape.packer.cluster == localCluster
		// rare is never nil in a record with aliases.
		if record.rare.exportedAt > 0 { // exports without a date come last
			c.since = min(c.since, record.rare.exportedAt)
		}
	}
	return c, ok
}

// noteClaims remembers hosts to which a row may have gained or lost a claim, for
// setClaims.
func (c *change) noteClaims(r *row, hosts []string) {
	if c.claimants == nil && len(hosts) > 0 { // most services have none
		c.claimants = map[string][]*row{}
	}
	for _, host := range hosts {
		c.claimants[host] = append(c.claimants[host], r)
	}
}

// setClaims updates the claims to the hosts that noteClaims has remembered. It sorts
// them once for each host, because all services of a cluster may claim the same one.
func (c *change) setClaims() {
	for host, rows := range c.claimants {
		before, known := c.aliases.Load(host)

		// While the table loads, the first claim is merely the first to arrive, so it has no right to stay.
		var holder Key
		if known && c.Complete() {
			holder = before[0].key
		}

		after := c.replaceClaims(before, host, rows)
		slices.SortFunc(after, func(a, b claim) int { return a.compare(b, holder) })
		if holder != "" && len(after) > len(before) {
			c.newlyShared = append(c.newlyShared, host)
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

// replaceClaims returns a copy of the claims to a host, in which those of the changed rows are up to date.
func (c *change) replaceClaims(claims []claim, host string, changed []*row) []claim {
	latest := make(map[Key]*row, len(changed))
	for _, r := range changed {
		latest[r.key] = r
	}

	updated := slices.DeleteFunc(slices.Clone(claims), func(old claim) bool { return latest[old.key] != nil })
	for _, r := range latest {
		if current, ok := claimOf(r, host, c.localCluster); ok {
			updated = append(updated, current)
		}
	}
	return updated
}

// countParents adds delta to the number of aliases below each parent domain of a host.
func (c *change) countParents(host string, delta int) {
	for range AliasParents {
		_, parent, found := strings.Cut(host, ".")
		if !found {
			return
		}
		c.parentDeltas[parent] += delta
		host = parent
	}
}
