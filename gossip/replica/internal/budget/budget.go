// Package budget decides which records a cluster publishes if remote clusters cannot hold them all.
//
// The result depends only on the records and on which of them are published, so every watcher of a cluster gets the same. The package
// does no I/O, and does not know where records come from.
package budget

import (
	"cmp"
	"maps"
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
	// Of a part with more hosts, a receiver leaves out the newest of any namespace. The memory of services does not count, or those of one
	// namespace would take all hosts from the local name servers too.
	Hosts, HostMemory int
}

// ceiling is what not even the local cluster accepts more than.
var ceiling = Usage{Items: part.MaxItems, Bytes: part.MaxBytes}

// Of returns what one item takes.
func Of(it part.Item) Usage {
	u := Usage{Items: 1, Bytes: len(it.Key) + len(it.Value)}
	if _, isHost := part.ParseHostKey(it.Key); isHost {
		u.Hosts = 1
		u.HostMemory = it.Memory()
	}
	return u
}

// Plus returns the sum of two usages.
func (u Usage) Plus(o Usage) Usage {
	return Usage{u.Items + o.Items, u.Bytes + o.Bytes, u.Hosts + o.Hosts, u.HostMemory + o.HostMemory}
}

// Minus returns the difference of two usages.
func (u Usage) Minus(o Usage) Usage {
	return Usage{u.Items - o.Items, u.Bytes - o.Bytes, u.Hosts - o.Hosts, u.HostMemory - o.HostMemory}
}

// shareOf returns the largest fraction that u takes of any part of a limit.
func (u Usage) shareOf(limit Usage) float64 {
	fraction := func(used, of int) float64 { return float64(used) / float64(max(of, 1)) }
	share := max(fraction(u.Items, limit.Items), fraction(u.Bytes, limit.Bytes))
	if u.Hosts > 0 {
		share = max(share, fraction(u.Hosts, limit.Hosts), fraction(u.HostMemory, limit.HostMemory))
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

// New returns the budget for receivers with some limits, which give the part's hosts up to so many bytes of memory.
func New(receiver part.Limits, memory int) Budget {
	less := func(n int) int { return n - n/headroom }
	limit := Usage{receiver.Items, receiver.PartBytes, discovery.MaxHosts, memory}
	return Budget{
		limit: limit,
		entry: Usage{limit.Items, less(limit.Bytes), limit.Hosts, less(limit.HostMemory)}, // counts do not change with endpoints
		claim: Usage{less(limit.Items), less(limit.Bytes), less(limit.Hosts), less(limit.HostMemory)},
	}
}

// Lifted returns the budget of a part that remote clusters refuse whatever is omitted. Only the local cluster's limits remain.
func (b Budget) Lifted() Budget {
	return New(part.Limits{Items: ceiling.Items, PartBytes: ceiling.Bytes}, b.limit.HostMemory)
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
	// IsVital marks the cluster's own record, its sightings, and routed Services, whose local clients depend on theirs.
	IsVital     bool
	IsPublished bool

	share float64 // that its namespace takes, up to and including this record
}

// Plan is what a budget omits. It is immutable.
type Plan struct {
	Omitted    map[string]bool // by key
	Displaced  map[string]bool // the omitted hosts that would fit without the services
	Largest    string          // the namespace whose services take the most, if hosts are displaced
	IsExceeded bool            // by the vital records alone
}

// Plan chooses the records to omit.
//
// Vital records come first, then services, and hosts get the rest. Within each class, namespaces get equal shares, and what one
// leaves goes to the others (max-min fairness). If the vital records alone exceed the budget, omitting others gains nothing,
// so it is lifted.
func (b Budget) Plan(all []Record) Plan {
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

	plan := Plan{Omitted: map[string]bool{}}
	used := Budget{ceiling, ceiling, ceiling}.admit(vital, Usage{}, plan.Omitted)
	plan.IsExceeded = !b.Keeps(used)
	if plan.IsExceeded {
		b = b.Lifted()
	}
	used = b.admit(services, used, plan.Omitted)

	omittedHosts := map[string]bool{}
	b.admit(hosts, used, omittedHosts)
	maps.Copy(plan.Omitted, omittedHosts)
	if len(omittedHosts) == 0 {
		return plan
	}

	anyway := map[string]bool{}
	b.admit(hosts, Usage{}, anyway)
	maps.DeleteFunc(omittedHosts, func(key string, _ bool) bool { return anyway[key] })
	if len(omittedHosts) > 0 {
		plan.Displaced = omittedHosts
		plan.Largest = b.largestNamespace(slices.Concat(vital, services))
	}
	return plan
}

// largestNamespace returns the one whose records ask for the most. There must be a record.
func (b Budget) largestNamespace(records []Record) string {
	taken := map[string]Usage{}
	for _, r := range records {
		taken[r.Namespace] = taken[r.Namespace].Plus(r.Usage)
	}
	byShare := func(x, y string) int { return cmp.Compare(taken[x].shareOf(b.limit), taken[y].shareOf(b.limit)) }
	return slices.MaxFunc(slices.Sorted(maps.Keys(taken)), byShare)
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
