package route

import (
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/discovery/pathhealth"
)

// FailoverDelay returns the shortest failover delay that any export of a service states, or 0. So its owner can end a wait from
// a standby, without reaching the primary.
func FailoverDelay(e *discovery.Entry) (shortest time.Duration) {
	for _, c := range e.Candidates {
		delay := c.Service.FailoverSettings().Delay
		if delay > 0 && (shortest == 0 || delay < shortest) {
			shortest = delay
		}
	}
	return shortest
}

// judgeDelay returns what the failover delay means for an export. r has its hops, and its health apart from the delay.
func (v *View) judgeDelay(r *Route, s *discovery.Service, service *wholeService) pathhealth.Delay {
	if until, isAwaited := v.awaitTable(s, service); isAwaited {
		return pathhealth.Delay{Phase: pathhealth.AwaitsTable, Until: until}
	}

	// The waits are those of the local cluster, and say nothing about clients elsewhere.
	wait := v.waitOf(r.Cluster, s)
	if !r.Holds || wait.State == pathhealth.Over || v.viewer.Cluster != v.live.Cluster {
		return pathhealth.Delay{}
	}

	// The watcher knows of failed ports and IP families, which the route of a held export does not show.
	hasFailed := r.FailsChecks() || !r.Reach.OK() || wait.Until != 0
	hasAlternatives := len(service.entry.Candidates) > 1
	endsInRecord := s.IsAwaited() && r.Freshness == liveness.Fresh && s.Failover.WaitUntil <= wait.Until // before the watcher ends it
	switch {
	case s.IsAwaited() && wait.Until == 0, endsInRecord:
		return pathhealth.Delay{Phase: pathhealth.AwaitsPods, Until: s.Failover.WaitUntil}
	case hasFailed && hasAlternatives:
		return pathhealth.Delay{Phase: pathhealth.AwaitsRecovery, Until: wait.Until}
	}
	return pathhealth.Delay{Phase: pathhealth.Standing}
}

// waitOf returns the watcher's wait for an export. Without one, the result is a wait that has not begun.
func (v *View) waitOf(cluster string, s *discovery.Service) pathhealth.Wait {
	verdict := v.verdictOf(cluster)
	if len(verdict.Waits) == 0 {
		return pathhealth.Wait{}
	}

	wait := verdict.Waits[string(s.Key())]
	if wait.IsInherited && wait.State == pathhealth.Running && v.live.Now >= wait.Until {
		return pathhealth.Wait{State: pathhealth.Over}
	}
	return wait
}

// awaitTable reports whether an export must get no clients yet because the table is incomplete, and until when. If the table has
// an export with a lower priority number, that one decides: the standby waits for it, or has taken over from it.
func (v *View) awaitTable(s *discovery.Service, service *wholeService) (until int64, isAwaited bool) {
	settings := s.FailoverSettings()
	namesCluster := service.part.Key != service.entry.Key // as the primary does to replicate to this export
	if v.live.IncompleteSince == 0 || settings.Delay == 0 || settings.Priority == 0 || namesCluster {
		return 0, false
	}

	for _, c := range service.entry.Candidates {
		if c.Service.FailoverSettings().Priority < settings.Priority {
			return 0, false
		}
	}
	if v.live.IncompleteSince == NotTimed {
		return 0, true
	}
	until = v.live.IncompleteSince + int64(settings.Delay/time.Second)
	return until, v.live.Now < until
}

// FailsChecks reports whether the export fails its health checks on all of its main ports.
func (r *Route) FailsChecks() bool {
	return r.Health.IsDown || r.Health.Cause == pathhealth.MainPortsFailed
}
