package writer

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
)

// A new write never waits for the failures of others, because it may start a failover. Only repeated writes are paced: by an exponential
// backoff for each service, or together with their class if they fail for a common cause.

const (
	// A write that fails or is reverted is retried after initialBackoff. The delay doubles up to maxBackoff.
	initialBackoff, maxBackoff = 200 * time.Millisecond, 5 * time.Minute
	// backoffResetAfter is how long no retry must be needed before the backoff is reset.
	backoffResetAfter = 10 * time.Minute
	// unavailableRetry is how soon, at the latest, one write of a class probes whether the API server works again, and refusedRetry whether
	// a missing permission or an exhausted quota is fixed.
	unavailableRetry, refusedRetry = time.Second, 10 * time.Second
	// classesPerRetry stretches these times if more classes fail, which bounds the probes to 100 and 10 a second.
	classesPerRetry = 100
)

// errReverted is the problem of objects that another controller changes back after each repair.
var errReverted = errors.New("another controller keeps reverting it")

// writeClass groups writes that fail together, because of an outage, a missing permission or an exhausted quota.
type writeClass struct{ setting, verb, kind, namespace string }

// writeBackoff decides how soon writes are repeated.
type writeBackoff struct {
	delays workqueue.TypedRateLimiter[discovery.Key]

	mu       sync.Mutex
	attempts map[discovery.Key]attempt // the last one for each service
	failures map[writeClass]classFailure
}

func newWriteBackoff() *writeBackoff {
	return &writeBackoff{
		delays:   workqueue.NewTypedItemExponentialFailureRateLimiter[discovery.Key](initialBackoff, maxBackoff),
		attempts: map[discovery.Key]attempt{}, failures: map[writeClass]classFailure{},
	}
}

// attempt is one round of writes for a service.
type attempt struct {
	signature string
	isRetry   bool // the previous one had the same writes
	backoff   time.Duration
	next      time.Time // when the same writes may be repeated
}

// classFailure is the common cause for which the writes of a class fail.
type classFailure struct {
	err       error
	since     time.Time
	nextProbe time.Time
}

// begin starts an attempt, unless the same writes were just attempted. Then it returns the last one, and how long to wait.
func (p *writeBackoff) begin(service discovery.Key, writes []write, dryRun bool) (_ attempt, delay time.Duration) {
	var text strings.Builder
	if dryRun {
		text.WriteString("dry run")
	}
	for _, w := range writes {
		text.WriteString("\n" + w.verb + " " + w.signature)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.attempts[service]
	now := attempt{signature: text.String()}
	now.isRetry = last.signature == now.signature && time.Since(last.next) < backoffResetAfter
	if !now.isRetry {
		p.delays.Forget(service)
	} else if left := time.Until(last.next); left > 0 {
		return last, left
	}
	now.backoff = p.delays.When(service)
	now.next = time.Now().Add(now.backoff)
	p.attempts[service] = now
	return now, 0
}

// restart resets the backoff of a service whose writes have failed for a common cause. Its own begins when that is fixed.
func (p *writeBackoff) restart(service discovery.Key) { p.delays.Forget(service) }

// forget drops a service that has no objects any more.
func (p *writeBackoff) forget(service discovery.Key) {
	p.delays.Forget(service)
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.attempts, service)
}

// checkClass returns how long a retry must wait and why, if writes of its class fail. After that time it lets one through as a probe.
// Every service that waits has its own timer, so none depends on another one to probe.
func (p *writeBackoff) checkClass(class writeClass) (time.Duration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f, fails := p.failures[class]
	if !fails {
		return 0, nil
	}
	if left := time.Until(f.nextProbe); left > 0 {
		return left + wait.Jitter(initialBackoff, 1), f.err
	}
	f.nextProbe = time.Now().Add(unavailableRetry)
	p.failures[class] = f
	return 0, nil
}

// recordResult records the API server's response to a write. If the whole class would fail, it returns when to retry.
func (p *writeBackoff) recordResult(class writeClass, err error) (retryAfter time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	longest := probeInterval(class.setting, err)
	if longest == 0 {
		delete(p.failures, class)
		return 0
	}
	maps.DeleteFunc(p.failures, func(_ writeClass, f classFailure) bool { return time.Since(f.nextProbe) > createTimeout }) // no write waits for it
	longest = max(longest, longest*time.Duration(len(p.failures))/classesPerRetry)
	f, wasFailing := p.failures[class]
	if !wasFailing {
		f.since = time.Now()
	}
	pause := min(max(time.Since(f.since), initialBackoff), longest) // so it doubles
	p.failures[class] = classFailure{err, f.since, time.Now().Add(pause)}
	return pause + wait.Jitter(initialBackoff, 1)
}

// probeInterval returns the longest pause after an error that other writes of the class would get too, and 0 for any other result.
func probeInterval(setting string, err error) time.Duration {
	if err == nil {
		return 0
	}
	mentions := func(text string) bool { return strings.Contains(err.Error(), text) }
	switch {
	// Internal errors also include lasting ones of a single object, such as a full range of node ports.
	case apiserver.IsUnreachable(err), apierrors.IsServerTimeout(err), slices.ContainsFunc([]string{"etcdserver:", "failed calling webhook"}, mentions):
		return unavailableRetry
	case apierrors.IsForbidden(err) && mentions("exceeded quota"), remedyFor(setting, err) != "":
		return refusedRetry
	}
	return 0
}
