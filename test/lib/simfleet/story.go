package simfleet

import (
	"fmt"
	"time"
)

// step is a time in which the faults stay the same.
type step struct {
	faults faults
	// lasts is 0 if the step goes on until all promises are due. The reports are then judged too.
	lasts time.Duration
	// restarts reports that a local watcher then stops for a while.
	restarts bool
}

func (s step) String() string {
	return fmt.Sprintf("{%v for %s, restart: %t}", s.faults, s.lasts, s.restarts)
}

// unnoticed is shorter than three checks.
const unnoticed = 4 * time.Second

// drawStory returns what happens to the fleet, near an export of the victim. It ends without a fault.
func (f *fleet) drawStory(example *export) []step {
	first, second := f.drawFault(example), f.drawFault(example)
	restarts := f.oneIn(2)
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(f.random.Int64N(int64(most-least)))
	}
	repaired := step{}

	switch pick(f.random, "one", "one", "one", "interruptions", "interruptions", "overlap", "overlap", "overlap", "change", "none") {
	case "one":
		return []step{{faults: faults{first}, restarts: restarts}, repaired}
	case "interruptions":
		return []step{
			{faults: faults{first}, lasts: pick(f.random, unnoticed, between(7*time.Second, 30*time.Second))},
			{lasts: between(10*time.Second, 40*time.Second)},
			{faults: faults{pick(f.random, first, second)}, lasts: between(7*time.Second, 30*time.Second)},
			repaired,
		}
	case "overlap":
		return []step{
			{faults: faults{first}, lasts: between(time.Second, time.Minute)},
			{faults: faults{first, second}, restarts: restarts},
			{faults: faults{pick(f.random, first, second)}},
			repaired,
		}
	case "change": // as when a router notices that a site is gone
		first.effect = drops
		second = first
		second.effect = refuses
		return []step{
			{faults: faults{first}, lasts: between(15*time.Second, time.Minute)},
			{faults: faults{first, second}, restarts: restarts},
			repaired,
		}
	}
	return []step{{restarts: true}}
}
