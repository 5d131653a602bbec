package failover

import (
	"time"

	"golang.org/x/time/rate"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
)

const (
	// stateSettles hides the moment between the last Pod and the tunnel from Events.
	stateSettles = time.Second
	// faultSettles is longer than a new virtual IP takes.
	faultSettles = 4 * time.Second
)

// announcement tracks a value that gets an Event once it has settled.
type announcement struct {
	value, announced string
	since            time.Time
}

// settle records the current value, and reports whether it has lasted that long.
func (a *announcement) settle(value string, wait time.Duration) bool {
	if value != a.value {
		a.value = value
		a.since = time.Now()
	}
	return time.Since(a.since) >= wait
}

// announce writes the Events for what has changed. A standby keeps its warnings until it leads.
func (c *Controller) announce(key discovery.Key, im *importer) {
	if c.events == nil {
		c.events = rate.NewLimiter(eventRate, eventBurst)
	}
	emit := func(a *announcement, eventType, reason, text string) {
		if a.announced == a.value || c.events.Tokens() < 1 {
			return
		}
		if c.Source.Event(key, eventType, reason, text) && c.events.Allow() || eventType == corev1.EventTypeNormal {
			a.announced = a.value
		}
	}
	state, was := im.status.State, answer.ImportState(im.state.announced)
	wait := stateSettles
	if was == "" {
		wait = faultSettles
	}
	value := string(state)
	lacksStandby := im.status.Standby != nil && len(im.status.Standby.Clusters) == 0
	if lacksStandby {
		value += " without a standby"
	}
	settled := im.state.settle(value, wait)
	if lacksStandby && time.Since(im.state.since) >= faultSettles {
		im.status.NoStandby = im.status.Standby.explain()
	}
	isNewAndFaulty := was == "" && im.problem.Code != ""
	switch {
	case !settled, isNewAndFaulty && state != answer.ImportRemote:
	case state == answer.ImportUnavailable:
		emit(&im.state, corev1.EventTypeWarning, "ImportUnavailable", im.status.Text)
	case state == answer.ImportRemote && im.hasSelector:
		emit(&im.state, corev1.EventTypeNormal, "FailedOver", "no local Pod is ready: "+im.status.Text)
	case was == answer.ImportRemote && im.hasSelector:
		emit(&im.state, corev1.EventTypeNormal, "FailedBack", im.status.Text)
	case lacksStandby && im.status.NoStandby == "": // a rollout in the standby may end in a moment
	case lacksStandby:
		emit(&im.state, corev1.EventTypeWarning, "NoStandby", im.status.Text+": "+im.status.NoStandby)
	default:
		emit(&im.state, corev1.EventTypeNormal, "Imported", im.status.Text)
	}
	switch settled := im.fault.settle(im.problem.Error(), faultSettles); {
	case !settled:
	case im.problem.Code != "":
		im.status.Problem = im.problem.Error()
		im.status.ProblemCode = string(im.problem.Code)
		emit(&im.fault, corev1.EventTypeWarning, "ImportProblem", im.problem.Error())
	default: // an outdated warning must not be the last Event
		emit(&im.fault, corev1.EventTypeNormal, "Imported", im.status.Text)
	}
}
