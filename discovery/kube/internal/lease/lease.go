// Package lease elects one of a cluster's watchers with a Kubernetes Lease. It does not know what the leader does.
package lease

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	coordinationv1 "k8s.io/api/coordination/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery/kube/internal/apiserver"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// Name is that of the Lease.
const Name = "isthmus-watcher"

// A killed leader is replaced within 14 s: the other watchers read the Lease every 1 to 2.2 retry periods, so they see its last renewal
// up to 1.65 s late, and then wait for leaseDuration by their own clock. Renewing costs 1.3 small writes per second and cluster.
const (
	leaseDuration = 12 * time.Second // whole seconds: that is what a Lease holds
	// renewDeadline is that of Kubernetes' own controllers. A leader steps down 2 s before another replica can take over, unless
	// that one has found its node dead.
	renewDeadline = 10 * time.Second
	retryPeriod   = 750 * time.Millisecond
	// requestTimeout is the highest latency at which a leader stays: the deadline spans the last renewal and the next one.
	requestTimeout = renewDeadline / 2
	// releaseTimeout is how long an unreachable API server may delay the exit.
	releaseTimeout = 4 * time.Second
)

// Candidate is one replica in the election.
type Candidate struct {
	Identity string
	// IsDead reports whether the node of another replica is known to be dead. Its Lease then lasts half as long. It may be nil.
	IsDead    func(identity string) bool
	Log       *slog.Logger
	Leader    prometheus.Gauge // 1 during a term
	FirstTerm atomic.Bool      // no watcher has led before the current term

	api        leases
	until      atomic.Pointer[time.Time] // how long this replica holds the Lease; nil if it does not
	otherSeen  atomic.Pointer[time.Time]
	outage     atomic.Pointer[Outage]
	observed   *coordinationv1.Lease // as it was read or written last
	created    bool                  // the last attempt to acquire it found none
	observedAt time.Time             // when it was first seen with this content
}

// Outage says that no request has reached a working API server for some time. It is immutable.
type Outage struct {
	Since time.Time
	Err   error // of the last request
}

// Outage returns nil if the last request has reached the API server. Every replica sends one every few seconds, with a timeout.
func (c *Candidate) Outage() *Outage { return c.outage.Load() }

// recordResult updates the Outage with the result of a request.
func (c *Candidate) recordResult(began time.Time, err error) {
	switch before := c.outage.Load(); {
	case errors.Is(err, context.Canceled):
	case !apiserver.IsUnreachable(err):
		c.outage.Store(nil)
	case before != nil:
		c.outage.Store(&Outage{before.Since, err})
	default:
		c.outage.Store(&Outage{began, err})
	}
}

// Run competes for the Lease until ctx ends, and calls lead for each term.
//
// The rules are those of client-go's leaderelection, so that watchers with either can compete. That package is not used because
// it compiles all informers of Kubernetes, which takes a quarter of the first build.
func (c *Candidate) Run(ctx context.Context, api leases, lead func(ctx context.Context)) {
	c.api, c.observed = api, nil
	for ctx.Err() == nil {
		held, err := c.tryAcquire(ctx)
		if err != nil && ctx.Err() == nil {
			c.Log.Warn("Lease not read or written, so this watcher can't be elected", "lease", Name, "error", err)
		}
		if held {
			c.Leader.Set(1)
			c.FirstTerm.Store(c.created)
			c.lead(ctx, lead)
			c.Leader.Set(0)
		}
		// The pause also gives others their turn after a lead that returned.
		pause := retryPeriod + rand.N(retryPeriod*6/5)
		if left := c.timeLeft(); left > 0 {
			pause = min(pause, left)
		}
		backoff.Sleep(ctx, pause)
	}
}

// timeLeft returns how long the last observed Lease still belongs to another replica.
func (c *Candidate) timeLeft() time.Duration {
	if c.observed == nil {
		return 0
	}
	holder := ptr.Deref(c.observed.Spec.HolderIdentity, "")
	if holder == "" || holder == c.Identity {
		return 0
	}
	lasts := time.Duration(ptr.Deref(c.observed.Spec.LeaseDurationSeconds, 0)) * time.Second
	if c.IsDead != nil && c.IsDead(holder) {
		lasts /= 2
	}
	return lasts - time.Since(c.observedAt)
}

// OtherLeaderSeen returns when this replica last noticed that another one had renewed the Lease, or zero.
func (c *Candidate) OtherLeaderSeen() time.Time { return ptr.Deref(c.otherSeen.Load(), time.Time{}) }

// Holds reports whether this replica holds the Lease, by its own clock.
func (c *Candidate) Holds() bool {
	until := c.until.Load()
	return until != nil && time.Now().Before(*until)
}

// leases is what the election needs of the API server.
type leases interface {
	Get(context.Context, string, metav1.GetOptions) (*coordinationv1.Lease, error)
	Create(context.Context, *coordinationv1.Lease, metav1.CreateOptions) (*coordinationv1.Lease, error)
	Update(context.Context, *coordinationv1.Lease, metav1.UpdateOptions) (*coordinationv1.Lease, error)
}

// tryAcquire acquires the Lease if it is free, expired or already this replica's, and reports whether this replica holds it.
func (c *Candidate) tryAcquire(ctx context.Context) (bool, error) {
	began := time.Now()
	reading, cancel := context.WithTimeout(ctx, requestTimeout)
	now, err := c.api.Get(reading, Name, metav1.GetOptions{})
	cancel()
	c.recordResult(began, err)
	switch c.created = apierrors.IsNotFound(err); {
	case c.created:
		now = &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: Name}}
	case err != nil:
		return false, err
	}
	if c.observed == nil || !equality.Semantic.DeepEqual(c.observed.Spec, now.Spec) {
		c.observedAt = time.Now()
	}
	c.observed = now
	if c.timeLeft() > 0 {
		c.otherSeen.Store(new(c.observedAt))
		return false, nil
	}
	return c.write(ctx, c.Identity)
}

// write updates the last observed Lease with a holder, and reports whether that succeeded. It does nothing if another writer came first.
func (c *Candidate) write(ctx context.Context, holder string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	began, next := time.Now(), c.observed.DeepCopy()
	if holder != "" && ptr.Deref(next.Spec.HolderIdentity, "") != holder {
		next.Spec.AcquireTime = &metav1.MicroTime{Time: began}
		next.Spec.LeaseTransitions = new(ptr.Deref(next.Spec.LeaseTransitions, 0) + 1)
	}
	next.Spec.HolderIdentity, next.Spec.RenewTime = &holder, &metav1.MicroTime{Time: began}
	next.Spec.LeaseDurationSeconds = new(int32(leaseDuration / time.Second))
	var err error
	if next.ResourceVersion == "" {
		next, err = c.api.Create(ctx, next, metav1.CreateOptions{})
	} else {
		next, err = c.api.Update(ctx, next, metav1.UpdateOptions{})
	}
	c.recordResult(began, err)
	if apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err) || apierrors.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	c.observed, c.observedAt = next, began
	if holder == c.Identity {
		c.until.Store(new(began.Add(leaseDuration)))
	}
	return true, nil
}

// lead runs lead, and renews the Lease until it has returned.
func (c *Candidate) lead(ctx context.Context, lead func(ctx context.Context)) {
	term, end := context.WithCancel(ctx)
	defer end()
	// The Lease is held while lead shuts down, so ctx does not cancel this context.
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer stop()
		lead(term)
	}()
	for c.renew(renewing) {
	}
	c.until.Store(nil)
	end()
	<-done
	c.release(context.WithoutCancel(ctx))
}

// renew waits for its time and renews the Lease. It is false when the Lease is lost, and when ctx has ended.
func (c *Candidate) renew(ctx context.Context) bool {
	ctx, cancel := context.WithDeadline(ctx, c.observedAt.Add(renewDeadline))
	defer cancel()
	// The period counts from the start of a request, so that a slow one is followed by the next at once.
	for began := c.observedAt; backoff.Sleep(ctx, retryPeriod-time.Since(began)); {
		began = time.Now()
		held, err := c.write(ctx, c.Identity)
		if !held && err == nil { // the Lease has changed: another writer has labelled or taken it, or a response was lost
			held, err = c.tryAcquire(ctx)
		}
		if err == nil {
			return held
		}
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			c.Log.Warn("Lease not renewed in time, so this watcher stops leading", "lease", Name, "deadline", renewDeadline.String(), "error", err)
		}
		if ctx.Err() != nil {
			return false
		}
		c.Log.Warn("Lease not renewed, retrying", "lease", Name, "error", err)
	}
	return false
}

// release gives the Lease up, if it is still this replica's. A request that was cut short may have changed it.
func (c *Candidate) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	for range 3 {
		now, err := c.api.Get(ctx, Name, metav1.GetOptions{})
		if err != nil || ptr.Deref(now.Spec.HolderIdentity, "") != c.Identity {
			return
		}
		c.observed = now
		if free, err := c.write(ctx, ""); free || err != nil {
			return
		}
	}
}
