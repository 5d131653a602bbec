package kube

import (
	"errors"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
)

const (
	// A write that fails or is reverted is retried after initialBackoff. The delay doubles up to maxBackoff.
	initialBackoff, maxBackoff = 200 * time.Millisecond, 5 * time.Minute
	// backoffResetAfter is how long no retry must be needed before the backoff is reset.
	backoffResetAfter = 10 * time.Minute
	// unreachableRetry is how soon one write probes whether the API server is back.
	unreachableRetry = time.Second
	// refusedRetry is how soon one write probes whether a missing permission or an exhausted quota is fixed. With many namespaces it takes
	// longer, so that there are at most ten attempts a second.
	refusedRetry, refusedRetryPerClass = 10 * time.Second, 100 * time.Millisecond
	// blockedWriteDelay is how much longer the other writes wait, in case the probing one has stopped. They are requeued when it succeeds.
	blockedWriteDelay = 15 * time.Second
)

// errReverted is the problem of objects that another controller changes back after each repair.
var errReverted = errors.New("another controller keeps reverting it")

// writeClass groups writes that fail together, because of a missing permission or an exhausted quota. The zero value is all writes.
type writeClass struct{ setting, verb, kind, namespace string }

// writeBackoff decides how soon writes are retried.
type writeBackoff struct {
	mu       sync.Mutex
	attempts map[discovery.Key]attempt // the last one for each service
	refusals map[writeClass]refusal
}

type attempt struct {
	signature string
	backoff   time.Duration
	next      time.Time
}

type refusal struct {
	err   error
	until time.Time
}

// next returns how long the writes for a service must wait because they were just attempted, and the current backoff. If they need not
// wait, the backoff doubles. New writes never wait.
func (p *writeBackoff) next(service discovery.Key, writes []write, dryRun bool) (wait, pause time.Duration) {
	var text strings.Builder
	if dryRun {
		text.WriteString("dry run")
	}
	for _, w := range writes {
		text.WriteString("\n" + w.verb + " " + w.signature)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	last, now := p.attempts[service], time.Now()
	next := attempt{text.String(), initialBackoff, now.Add(initialBackoff)}
	if last.signature == next.signature {
		if wait := last.next.Sub(now); wait > 0 {
			return wait, last.backoff
		}
		if now.Sub(last.next) < backoffResetAfter {
			next.backoff = min(2*last.backoff, maxBackoff)
			next.next = now.Add(next.backoff)
		}
	}
	p.attempts[service] = next
	return 0, next.backoff
}

// forget resets the backoff of a service.
func (p *writeBackoff) forget(service discovery.Key) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.attempts, service)
}

// checkBlocked returns how long to wait and why, if a write of this class would fail. After that time it lets one write through as a probe.
func (p *writeBackoff) checkBlocked(class writeClass) (time.Duration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range []writeClass{{}, class} {
		r, known := p.refusals[c]
		if !known {
			continue
		}
		if left := time.Until(r.until); left > 0 {
			return wait.Jitter(left+blockedWriteDelay, 1), r.err
		}
		p.refusals[c] = refusal{r.err, time.Now().Add(unreachableRetry)}
	}
	return 0, nil
}

// recordResult records the API server's response to a write. If the whole class would fail, it returns when to retry. released reports that
// blocked writes can proceed.
func (p *writeBackoff) recordResult(class writeClass, err error) (retryAfter time.Duration, released bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := len(p.refusals)
	if !apiserver.IsUnreachable(err) {
		delete(p.refusals, writeClass{})
	}
	quota := apierrors.IsForbidden(err) && strings.Contains(err.Error(), "exceeded quota")
	pause := max(refusedRetry, time.Duration(len(p.refusals))*refusedRetryPerClass)
	switch {
	case apiserver.IsUnreachable(err):
		class, pause = writeClass{}, unreachableRetry
	case !quota && remedyFor(class.setting, err) == "":
		delete(p.refusals, class)
		return 0, len(p.refusals) < before
	}
	p.refusals[class] = refusal{err, time.Now().Add(pause)}
	return pause, len(p.refusals) < before
}
