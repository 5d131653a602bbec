package steer

import (
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/sighting"
)

// This file corrects a process's own checks by what other clusters report. report.go makes those reports.

// blindAfter is how long a local check must fail while others reach the address, until it counts as showing nothing. A report can
// outlive an ingress that dies together with the observer, but not for so long.
const blindAfter = sighting.FreshFor + 5*time.Second

// freshReports are those of remote clusters that still hold.
type freshReports struct {
	of sighting.Reports
	// reaches has, for each observer, the other fresh ones that it has ever reached, and whether it still reaches any of their addresses.
	reaches map[string]map[string]bool
}

func newFreshReports(all sighting.Reports, observers []string) *freshReports {
	f := &freshReports{of: sighting.Reports{}, reaches: map[string]map[string]bool{}}
	for _, observer := range observers {
		f.of[observer] = all[observer]
	}

	for observer, report := range f.of {
		reaches := map[string]bool{}
		for key, s := range report {
			if s.WasReached && key.Cluster != observer && f.of[key.Cluster] != nil {
				reaches[key.Cluster] = reaches[key.Cluster] || s.Reach != sighting.Unreached
			}
		}
		f.reaches[observer] = reaches
	}
	return f
}

// abstains reports that an observer has lost all third clusters too, so that the fault is probably its own.
func (f *freshReports) abstains(observer, subject string) bool {
	hasLostOthers := false
	for cluster, isReached := range f.reaches[observer] {
		if cluster == subject {
			continue
		}
		if isReached {
			return false
		}
		hasLostOthers = true
	}
	return hasLostOthers
}

// Sight is what one cluster sees of a host at one address. The values are in the API.
type Sight string

// The sights.
const (
	unseen       Sight = ""
	Served       Sight = "served"
	Erring       Sight = "erring"       // it replies 5xx
	Failing      Sight = "failing"      // the ingress is reached, but the check fails otherwise
	Unreached    Sight = "unreached"    // the check does not get through to the ingress
	NeverReached Sight = "neverReached" // by a remote observer, which the ingress may not admit
)

// sightOf returns what an observer reports about a host at a sample's address.
func (f *freshReports) sightOf(observer string, host sighting.HostID, s *sample) Sight {
	seen := f.of[observer][s.Key]
	switch {
	case slices.Contains(seen.Erring, host):
		return Erring
	case seen.Reach == sighting.Unreached && seen.WasReached:
		return Unreached
	case seen.Reach == sighting.Unreached:
		return NeverReached
	case slices.Contains(seen.Failing, host):
		return Failing
	case seen.Reach == sighting.Reached && !seen.IsPartial:
		return Served
	}
	return unseen
}

// testimony sums up the reports about a host at one address.
type testimony struct {
	isServedInside bool // by the checks of the address's own cluster
	isErring       bool // for any observer

	// The rest is seen from outside.
	isSeen, isServed, isFailing bool
	// isUnreached reports that no observer gets through to the ingress, whatever the host. wasReached reports that one of them has before.
	isUnreached, wasReached bool
}

// testify returns what the clusters that publish a host report about one of its addresses. No other member may move its visitors.
func (e *evidence) testify(host *entry, id sighting.HostID, s *sample) (t testimony) {
	isReached := false
	for _, export := range host.exports {
		observer := export.Cluster
		if e.reports.of[observer] == nil {
			continue
		}

		sight := e.reports.sightOf(observer, id, s)
		t.isErring = t.isErring || sight == Erring
		if observer == s.Cluster {
			t.isServedInside = sight == Served
			continue
		}
		t.isServed = t.isServed || sight == Served
		t.isFailing = t.isFailing || sight == Failing

		seen := e.reports.of[observer][s.Key]
		if s.Redirected && seen.Reach == sighting.Reached { // visitors need both ports
			seen = e.reports.of[observer][s.secureKey()]
		}
		if seen.Reach == sighting.Unreached && !e.reports.abstains(observer, s.Cluster) {
			t.isUnreached = true
			t.wasReached = t.wasReached || seen.WasReached
		}
		isReached = isReached || seen.Reach == sighting.Reached
	}

	t.isUnreached = t.isUnreached && !isReached
	t.isSeen = t.isServed || t.isFailing || t.isErring || t.isUnreached
	return t
}

// blindCheck is a check of the local cluster that fails while visitors are served.
type blindCheck struct {
	sighting.Key
	host sighting.HostID
}

// correct replaces the states of samples by what the reports show, where they outweigh the check. It notes in b who sees its address.
func (r *round) correct(host *entry, b *Backend, all []sample) {
	if len(r.reports.of)+len(r.wasBlind) == 0 {
		return
	}
	id := sighting.IDOf(host.name)

	for i := range all {
		s := &all[i]
		t := r.testify(host, id, s)
		isLocal := s.Cluster == r.local
		passesHere := s.isUp()

		switch {
		case passesHere && t.isErring && s.isRefused():
			s.fail("another cluster gets a 5xx status")
			s.Responds = true
		case passesHere && isLocal && t.isUnreached && t.wasReached:
			s.fail("no other cluster reaches it any more")
			s.isCutOff = true
		case passesHere && isLocal && t.isUnreached:
			b.Unadmitted = append(b.Unadmitted, s.addr())
		case !s.isChecked && t.isUnreached && t.wasReached: // such as an IPv6 address that this process has no route to
			s.fail("no other cluster reaches it any more")
		case s.isChecked && !passesHere && !s.isErring():
			r.correctFailure(s, blindCheck{s.Key, id}, t)
		}
	}
}

// correctFailure handles a check that has not got through to the application.
func (r *round) correctFailure(s *sample, check blindCheck, t testimony) {
	isLocal := s.Cluster == r.local
	if isLocal && r.isBlind(s, check, t) {
		r.blind[check] = true
	}

	switch {
	case t.isErring:
		s.fail("another cluster gets a 5xx status")
		s.Responds = true
	case t.isServed:
		s.State = probe.State{Status: probe.Up}
	case t.isFailing && !s.Responds:
		s.fail("it fails in another cluster too")
		s.Responds = true
	case r.blind[check] && !t.isSeen:
		s.isChecked = false
	case t.isServedInside && s.Status == probe.Down:
		s.isCutOff = true
	}
}

// isBlind reports whether a failing check of the local cluster shows nothing. That outlasts the reports which have shown it, or the
// survivor of two clusters would count itself dead. It ends when they see a fault too, because they may be right for longer than they last.
func (r *round) isBlind(s *sample, check blindCheck, t testimony) bool {
	if !t.isSeen {
		return r.wasBlind[check]
	}
	if !t.isServed || t.isErring || s.Status != probe.Down {
		return false
	}

	from := s.Since.Add(blindAfter)
	if r.now.Before(from) {
		r.wakeAt(from)
		return false
	}
	return true
}

func (s *sample) fail(problem string) {
	s.isChecked, s.Status, s.Error = true, probe.Down, problem
}

// View is what one cluster sees of a host at an address of one cluster.
type View struct {
	Observer string
	sighting.Key
	Sight Sight
	// Detail is the error or status of this process's own check.
	Detail string
}

// Views returns who sees what of a host in one of its clusters: this process, and the fresh observers.
func (v *Verdict) Views(b *Backend) (all []View) {
	e := v.evidence
	id := sighting.IDOf(v.entry.name)

	found := e.sample(v.Zone, b.HostExport)
	for i := range found.all {
		s := &found.all[i]
		if sight := s.sight(); sight != unseen {
			all = append(all, View{Observer: e.local, Key: s.Key, Sight: sight, Detail: s.Error})
		}
		for _, export := range v.entry.exports {
			if sight := e.reports.sightOf(export.Cluster, id, s); sight != unseen {
				all = append(all, View{Observer: export.Cluster, Key: s.Key, Sight: sight})
			}
		}
	}
	return all
}

// sight returns what this process sees by its own check.
func (s *sample) sight() Sight {
	switch {
	case s.isUp():
		return Served
	case !s.isDown():
		return unseen
	case s.isErring():
		return Erring
	case s.Responds:
		return Failing
	}
	return Unreached
}

// IsWatchedFromOutside reports whether a cluster's own name server would notice that only its load balancer fails: it is sent the
// reports of another cluster that publishes the host, and that one reaches each address which visitors get.
func (v *Verdict) IsWatchedFromOutside(b *Backend) bool {
	e := v.evidence
	readsReports := b.Cluster == e.local || e.reports.of[b.Cluster] != nil
	if !readsReports || b.Check.Port == 0 {
		return false
	}

	watched := map[netip.Addr]bool{}
	for _, view := range v.Views(b) {
		publishes := slices.ContainsFunc(v.entry.exports, func(x discovery.HostExport) bool { return x.Cluster == view.Observer })
		if view.Sight == Served && view.Observer != b.Cluster && publishes {
			watched[view.Address.Addr()] = true
		}
	}

	deciding := b.V4
	if len(deciding) == 0 {
		deciding = b.V6
	}
	return !slices.ContainsFunc(deciding, func(a netip.Addr) bool { return !watched[a] })
}
