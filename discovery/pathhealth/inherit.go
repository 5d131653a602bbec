package pathhealth

import (
	"iter"
	"maps"
)

// A watcher that has just started has not checked everything yet, and must not bring dead gateways back. So an agent that changes
// watchers keeps the failed ports in the field Inherited of each cluster's verdict. For example, if a port of east is down:
//
//  1. The new watcher's first message arrives. ForNextWatcher moves the port to Inherited.
//  2. That watcher sends verdicts on east with IsFirstRound. Inherit carries Inherited over to each.
//  3. It has checked all ports, and sends a verdict without IsFirstRound. Inherited is dropped.

// MaxInherited bounds the failures that an agent collects from many short-lived watchers. It is the number of ports
// that one watcher tracks for a cluster.
const MaxInherited = 1 << 15

// ForNextWatcher returns what an agent keeps of a cluster when it changes watchers, or nil if nothing of it has failed. The
// new watcher may not even know a dead cluster, which cannot send it its records. isUp yields the ports that have a state
// of their own. v may be nil.
func (v *ClusterVerdict) ForNextWatcher(isUp iter.Seq2[Port, bool]) *ClusterVerdict {
	var kept ClusterVerdict
	if v != nil {
		kept = *v
	}
	if len(kept.Inherited) > MaxInherited {
		kept.Inherited = nil
		kept.DownOnlyFor = nil // its exceptions accumulate along with the inherited failures
	}

	kept.Inherited = kept.failedPorts(isUp)
	kept.Waits = kept.inheritedWaits()
	kept.Failures = nil       // they are in Inherited now
	kept.Held = nil           // only the watcher that holds a service could release it
	kept.IsFirstRound = false // see IsOnlyInherited

	if len(kept.Inherited)+len(kept.Waits) == 0 && !kept.IsAnyDown() {
		return nil
	}
	return &kept
}

// IsOnlyInherited reports whether a verdict comes from ForNextWatcher: the current watcher has sent none for its cluster.
func (v *ClusterVerdict) IsOnlyInherited() bool { return v.Inherited != nil && !v.IsFirstRound }

// failedPorts returns all ports of a cluster that are down, by its verdict, by earlier watchers or by their own states. A
// port's own state takes precedence. The result is never nil, which IsOnlyInherited relies on.
func (v *ClusterVerdict) failedPorts(isUp iter.Seq2[Port, bool]) map[Port]bool {
	failed := map[Port]bool{}
	maps.Copy(failed, v.Failures)
	maps.Copy(failed, v.Inherited)

	for port, up := range isUp {
		if up {
			delete(failed, port)
		} else {
			failed[port] = true
		}
	}
	return failed
}

// inheritedWaits returns a copy of the waits, each marked as inherited.
func (v *ClusterVerdict) inheritedWaits() map[string]Wait {
	inherited := maps.Clone(v.Waits)
	for service, wait := range inherited {
		wait.IsInherited = true
		wait.WasHeld = wait.WasHeld || v.Held[service]
		inherited[service] = wait
	}
	return inherited
}

// Inherit keeps what an earlier verdict has found down, where this one cannot tell. A new watcher has seen nothing stop, and must
// not bring it back. Call it before the verdict is shared. earlier may be nil.
func (v *ClusterVerdict) Inherit(earlier *ClusterVerdict) {
	if earlier == nil {
		return
	}

	isInheriting := v.IsFirstRound
	for path, now := range v.Paths {
		cannotTell := now.State == Undecided || now.State == NoRoute
		if cannotTell && earlier.Paths[path].State == Down {
			v.Paths[path] = earlier.Paths[path]
			isInheriting = true
		}
	}
	isInheriting = isInheriting || v.Endpoints.after(earlier.Endpoints) != v.Endpoints
	v.inheritWaits(earlier, isInheriting)

	v.Endpoints = v.Endpoints.after(earlier.Endpoints)
	v.Gossip = v.Gossip.after(earlier.Gossip)
	v.Cluster = v.Cluster.after(earlier.Cluster)
	if v.IsFirstRound {
		v.Inherited = earlier.Inherited
		if len(earlier.DownOnlyFor) > 0 { // the inherited failures stay those of their listers
			all := maps.Clone(earlier.DownOnlyFor)
			maps.Copy(all, v.DownOnlyFor)
			v.DownOnlyFor = all
		}
	}
}

// inheritWaits keeps clients from returning to a dead export that they have left, and lets them leave one that only an inherited
// failure shows. isInheriting reports that there may be such a failure.
func (v *ClusterVerdict) inheritWaits(earlier *ClusterVerdict, isInheriting bool) {
	for service, before := range earlier.Waits {
		wait, isKnown := v.Waits[service]
		haveLeft := before.State != Running && !before.WasHeld && !earlier.Held[service]
		switch {
		case !isKnown && isInheriting && before.IsInherited:
			v.Waits[service] = before
		case wait.IsSinceStart && haveLeft && wait.State <= before.State:
			v.Waits[service] = Wait{State: before.State, IsSinceStart: true}
			delete(v.Held, service)
		}
	}
}

func (s State) after(earlier State) State {
	if s == Undecided && earlier == Down {
		return Down
	}
	return s
}
