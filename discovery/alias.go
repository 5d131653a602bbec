package discovery

import (
	"github.com/puzpuzpuz/xsync/v4"
)

// An alias is an additional host name of a service, such as www.shop.example. Several services may claim the same
// alias. It resolves to only one of them, its holder.

// aliasIndex finds the services of a Table by their aliases. Only the table's writer changes it.
type aliasIndex struct {
	claims       *xsync.Map[string, []claim] // by alias; sorted so that the holder's claim is the first
	parents      *xsync.Map[string, int]     // the number of aliases below each domain
	localCluster string                      // "" for none; guarded by Table.mu
}

func newAliasIndex() aliasIndex {
	return aliasIndex{claims: xsync.NewMap[string, []claim](), parents: xsync.NewMap[string, int]()}
}

// Alias returns the entry for an alias host (lower case, no trailing dot), or nil. If several services claim it, the
// local one wins (see Prefer). Otherwise the holder keeps it for as long as it claims it. Before SetLoaded, the oldest
// export wins.
func (t *Table) Alias(host string) *Entry {
	for {
		claims, ok := t.aliases.claims.Load(host)
		if !ok {
			return nil
		}
		if e := t.Lookup(claims[0].key); e != nil {
			return e
		}
		// The holder was deleted just now. Its claim was removed before that, so the next attempt sees new claims.
	}
}

// AliasBelow reports whether an alias lies below a domain (lower case, no
// trailing dot), at most five labels down: "shop.example" is there because of
// "www.shop.example", even if nothing has that name.
func (t *Table) AliasBelow(domain string) bool {
	_, ok := t.aliases.parents.Load(domain)
	return ok
}

// AliasParents limits how many parent domains of an alias are indexed, since an alias may have 127 labels. A service's
// deepest name, _port._proto.cluster.service.namespace, is also five labels below its zone.
//
// The DNS plugin does not serve aliases that are deeper in its zone. Some of their parents would get NXDOMAIN, which
// denies all names below them (RFC 8020).
const AliasParents = 5

// Prefer sets the local cluster. If several services claim an alias, the local one wins.
func (t *Table) Prefer(cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.aliases.localCluster == cluster {
		return
	}
	t.aliases.localCluster = cluster

	// The order of the claims depends on the local cluster. Marking all of them as changed makes commit sort them again.
	c := t.beginChange(cluster)
	t.aliases.claims.Range(func(host string, claims []claim) bool {
		for _, claimed := range claims {
			if r, ok := t.services.Load(claimed.key); ok {
				c.aliasClaims.add(r, []string{host})
			}
		}
		return true
	})
	c.commit()
}
