// Package budget decides which records a cluster publishes if remote clusters cannot hold them all.
//
// The result depends only on the records and on which of them are published, so every watcher of a cluster gets the same. The package
// does no I/O, and does not know where records come from.
package budget

import (
	"cmp"
	"math"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// headroom is the part of a budget that is left for published records to grow into: 1/16. The size of a record changes with its
// endpoints, so without it the last one would come and go.
const headroom = 16

// Usage is what records take, as their receivers count it.
type Usage struct {
	Items, Bytes int // of a larger part, a receiver refuses all updates
	// Of a part with more, a receiver only leaves out some. So these limit only hosts, which must not take the place of services there.
	Hosts, Memory int
}

// ceiling is what not even the local cluster accepts more than.
var ceiling = Usage{Items: part.MaxItems, Bytes: part.MaxBytes}

// Of returns what one item takes.
func Of(it part.Item) Usage {
	u := Usage{Items: 1, Bytes: len(it.Key) + len(it.Value), Memory: it.Memory()}
	if _, isHost := part.ParseHostKey(it.Key); isHost {
		u.Hosts = 1
	}
	return u
}

// Plus returns the sum of two usages.
func (u Usage) Plus(o Usage) Usage {
	return Usage{u.Items + o.Items, u.Bytes + o.Bytes, u.Hosts + o.Hosts, u.Memory + o.Memory}
}

// Minus returns the difference of two usages.
func (u Usage) Minus(o Usage) Usage {
	return Usage{u.Items - o.Items, u.Bytes - o.Bytes, u.Hosts - o.Hosts, u.Memory - o.Memory}
}

// shareOf returns the largest fraction that u takes of any part of a limit.
func (u Usage) shareOf(limit Usage) float64 {
	fraction := func(used, of int) float64 { return float64(used) / float64(max(of, 1)) }
	share := max(fraction(u.Items, limit.Items), fraction(u.Bytes, limit.Bytes))
	if u.Hosts > 0 {
		share = max(share, fraction(u.Hosts, limit.Hosts), fraction(u.Memory, limit.Memory))
	}
	return share
}

func (u Usage) fits(limit Usage) bool { return u.shareOf(limit) <= 1 }

// Budget bounds a cluster's part.
type Budget struct {
	limit Usage // up to which published records stay
	entry Usage // up to which others are added
	claim Usage // up to which others are added even if published ones have to go
}

// New returns the budget for receivers with some limits, which give the part so many bytes of memory.
func New(receiver part.Limits, memory int) Budget {
	less := func(n int) int { return n - n/headroom }
	limit := Usage{receiver.Items, receiver.PartBytes, discovery.MaxHosts, memory}
	return Budget{
		limit: limit,
		entry: Usage{limit.Items, less(limit.Bytes), limit.Hosts, less(limit.Memory)}, // counts do not change with endpoints
		claim: Usage{less(limit.Items), less(limit.Bytes), less(limit.Hosts), less(limit.Memory)},
	}
}

// Keeps reports whether published records with that usage may all stay.
func (b Budget) Keeps(u Usage) bool { return u.fits(b.limit) }

// Admits reports whether records with that usage may all be published, even if some are new.
func (b Budget) Admits(u Usage) bool { return u.fits(b.entry) }

// Record is a candidate for the part.
type Record struct {
	Key       string
	Namespace string
	Usage     Usage
	Since     int64 // Unix seconds; 0 if unknown
	// IsVital marks the cluster's own record and routed Services, whose local clients depend on theirs.
	IsVital     bool
	IsPublished bool

	share float64 // that its namespace takes, up to and including this record
}

// Plan returns the keys of the records to omit, and what the others take. That exceeds the budget only if the vital ones do.
//
// Vital records come first, then services, and hosts get the rest. Within each class, namespaces get equal shares, and what one
// leaves goes to the others (max-min fairness).
func (b Budget) Plan(all []Record) (omitted map[string]bool, used Usage) {
	var vital, services, hosts []Record
	for _, r := range all {
		switch {
		case r.IsVital:
			vital = append(vital, r)
		case r.Usage.Hosts > 0:
			hosts = append(hosts, r)
		default:
			services = append(services, r)
		}
	}

	omitted = map[string]bool{}
	used = Budget{ceiling, ceiling, ceiling}.admit(vital, used, omitted)
	used = b.admit(services, used, omitted)
	return omitted, b.admit(hosts, used, omitted)
}

// admit returns used with the records that fit beside it, and adds the others to omitted.
func (b Budget) admit(records []Record, used Usage, omitted map[string]bool) Usage {
	b.sortByShare(records)

	var waiting []Record
	for _, r := range records {
		limit := b.claim
		if r.IsPublished {
			limit = b.limit
		}
		if with := used.Plus(r.Usage); with.fits(limit) {
			used = with
		} else {
			waiting = append(waiting, r)
		}
	}

	for _, r := range waiting { // these displace nothing
		if with := used.Plus(r.Usage); b.Admits(with) {
			used = with
		} else {
			omitted[r.Key] = true
		}
	}
	return used
}

// sortByShare orders records so that the namespace that has taken the least is always next.
func (b Budget) sortByShare(records []Record) {
	slices.SortFunc(records, bySeniority)

	taken := map[string]Usage{}
	for i, r := range records {
		taken[r.Namespace] = taken[r.Namespace].Plus(r.Usage)
		records[i].share = taken[r.Namespace].shareOf(b.limit)
	}
	slices.SortFunc(records, func(x, y Record) int {
		if x.share != y.share {
			return cmp.Compare(x.share, y.share)
		}
		return bySeniority(x, y)
	})
}

// bySeniority puts published records first, so that a new one never replaces one of its namespace that is in use, and then the oldest.
func bySeniority(x, y Record) int {
	switch {
	case x.IsPublished && !y.IsPublished:
		return -1
	case y.IsPublished && !x.IsPublished:
		return 1
	case x.Since != y.Since:
		return cmp.Compare(cmp.Or(x.Since, math.MaxInt64), cmp.Or(y.Since, math.MaxInt64))
	}
	return cmp.Compare(x.Key, y.Key)
}
