package probe

import (
	"context"
	"net/netip"
	"slices"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Endpoints health-checks local endpoints that no kubelet probes: machines outside Kubernetes. Every watcher replica
// checks them, so that a new leader already knows their state. All methods are safe for concurrent use.
type Endpoints struct{ *Prober }

// NewEndpoints makes a checker that has nothing to check. allowLoopback is for demonstrations and tests.
func NewEndpoints(c Config, allowLoopback bool) (*Endpoints, error) {
	c.Purpose = "external"
	c.Fit = func() func(netip.Addr) bool {
		return func(a netip.Addr) bool {
			isAllowedLoopback := allowLoopback && a.Unmap().IsLoopback()
			return discovery.Fit(a) || isAllowedLoopback
		}
	}

	prober, err := New(c)
	return &Endpoints{prober}, err
}

// endpointTarget returns the target for an endpoint, with the service in the Cluster field.
func endpointTarget(service discovery.Key, c discovery.EndpointCheck) Target {
	return Target{
		Cluster: string(service), Addr: c.Endpoint.Addr(), Port: c.Endpoint.Port(),
		Check: c.Check, Secure: c.Secure, Path: c.Path,
	}
}

// Check replaces the checks of a service's endpoints. An empty list stops them.
func (e *Endpoints) Check(service discovery.Key, checks []discovery.EndpointCheck) {
	var targets []Target
	for _, c := range checks {
		targets = append(targets, endpointTarget(service, c))
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	isSame := func(t Target, wanted wantedTarget) bool { return t == *wanted.Target }
	switch g := e.groups[string(service)]; {
	case g != nil && slices.EqualFunc(targets, g.wanted.targets, isSame): // nothing has changed
	case len(targets) > 0:
		e.setWantedLocked(string(service), listOf(targets))
	case g != nil:
		e.removeGroupLocked(g)
	}
}

// Down reports whether an endpoint was found down. It is false while nothing is known.
func (e *Endpoints) Down(service discovery.Key, check discovery.EndpointCheck) bool {
	return e.Snapshot().State(endpointTarget(service, check)).Status == Down
}

// Run checks until ctx ends, and calls onChange for each service whose results have changed.
func (e *Endpoints) Run(ctx context.Context, onChange func(discovery.Key)) error {
	var checking sync.WaitGroup
	defer checking.Wait()
	previous := e.Snapshot()
	checking.Go(func() { _ = e.Prober.Run(ctx) }) // it ends with ctx

	for wake.Wait(ctx, previous.Outdated()) {
		current := e.Snapshot()
		for service, g := range current.groups {
			// Snapshots share unchanged groups and states, so comparing pointers finds the changes.
			if before := previous.group(service); g != before && !slices.Equal(g.results, before.results) {
				onChange(discovery.Key(service))
			}
		}
		previous = current
	}
	return nil
}

// Settle waits until all endpoints have a status, but no longer than it takes to detect a dead one, so that a starting
// watcher does not revive endpoints that another replica found dead. It counts sleeps instead of wall time, because a
// suspended process has checked nothing.
func (e *Endpoints) Settle(ctx context.Context) {
	for range e.Health().FirstVerdict() / publishInterval {
		if e.Decided() || !backoff.Sleep(ctx, publishInterval) {
			return
		}
	}
}
