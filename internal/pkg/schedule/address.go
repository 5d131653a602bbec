package schedule

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// address limits the checks of one address. It has Rates.Address slots, each of which starts one check in a period, and its rechecks.
// Further ports wait for a slot.
type address[T any] struct {
	group *Group[T]
	addr  netip.Addr
	slots int       // in use
	crowd *crowd[T] // nil until a port has had to wait
}

// crowd is what only an address with many ports needs, such as a node.
type crowd[T any] struct {
	unchecked, checked queue[T] // the ports that wait
	handovers          int
	// sentinels keep their slots while they pass. They have different owners, so they tell a dead address from an owner's firewall.
	sentinels []*Turn[T]
}

const (
	maxSentinels = 2
	// checkedEvery reserves every fourth slot that is handed over, so that a stream of new ports cannot starve the others.
	checkedEvery = 4
)

// waiting returns the number of ports without a slot.
func (a *address[T]) waiting() int {
	if a.crowd == nil {
		return 0
	}
	return len(a.crowd.unchecked) + len(a.crowd.checked)
}

// round returns how many periods it takes to check all ports.
func (a *address[T]) round() int {
	rotating := max(a.slots-maxSentinels, 1)
	return 1 + (a.waiting()+rotating-1)/rotating
}

func (a *address[T]) add(t *Turn[T], due time.Time) {
	if limit := a.group.schedule.rates.Address; limit == 0 || a.slots < limit {
		t.takeSlot(a.openSlot(due))
		return
	}

	if a.crowd == nil {
		a.crowd = &crowd[T]{}
	}
	t.enqueue(&a.crowd.unchecked, due)
}

// openSlot adds a slot, and returns when its first check is due. That is later if it has just been used by a port that is gone.
func (a *address[T]) openSlot(due time.Time) time.Time {
	a.slots++
	closed := a.group.closedSlots[a.addr]
	if len(closed) == 0 || a.slots+len(closed) <= a.group.schedule.rates.Address {
		return due
	}

	a.group.closedSlots[a.addr] = closed[1:]
	if closed[0].After(due) {
		return closed[0]
	}
	return due
}

// expireClosedSlots forgets the slots whose period has ended. It does so once in a period.
func (g *Group[T]) expireClosedSlots(now time.Time) {
	if len(g.closedSlots) > 0 && now.Sub(g.expiredAt) >= g.schedule.period {
		g.expiredAt = now
		maps.DeleteFunc(g.closedSlots, func(_ netip.Addr, dues []time.Time) bool { return !slices.ContainsFunc(dues, now.Before) })
	}
}

// keepsSlot reports whether a port stays in its slot after a check, and makes it a sentinel if one is missing.
func (a *address[T]) keepsSlot(t *Turn[T]) bool {
	switch {
	case a.waiting() == 0:
		return true
	case t.last != Passed:
		return false
	case slices.Contains(a.crowd.sentinels, t):
		return true
	}

	hasSameOwner := func(sentinel *Turn[T]) bool { return sentinel.owner == t.owner }
	if len(a.crowd.sentinels) == maxSentinels || slices.ContainsFunc(a.crowd.sentinels, hasSameOwner) {
		return false
	}
	a.crowd.sentinels = append(a.crowd.sentinels, t)
	return true
}

// handOver passes a port's slot on, with the time of its next check. So replacing ports causes no further checks.
func (a *address[T]) handOver(from *Turn[T], due time.Time) {
	from.hasSlot = false
	from.lane.demand--
	if a.crowd != nil {
		a.crowd.sentinels = slices.DeleteFunc(a.crowd.sentinels, func(t *Turn[T]) bool { return t == from })
	}

	if a.waiting() > 0 {
		a.crowd.next().takeSlot(due)
		return
	}

	a.slots--
	if a.group.schedule.rates.Address > 0 {
		a.group.closedSlots[a.addr] = append(a.group.closedSlots[a.addr], due)
	}
	if a.slots == 0 {
		delete(a.group.addresses, a.addr)
	}
}

// next removes and returns the port that gets a slot.
func (c *crowd[T]) next() *Turn[T] {
	c.handovers++
	isReserved := c.handovers%checkedEvery == 0 && len(c.checked) > 0

	from := &c.unchecked
	if isReserved || len(c.unchecked) == 0 {
		from = &c.checked
	}
	t := from.first()
	t.dequeue()
	return t
}
