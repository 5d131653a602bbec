package requests

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

const (
	// dialPause is how long a denial is remembered, so that not every request asks again. No spare connection is dialled for as long
	// after any failure.
	dialPause = time.Second
	// sweepInterval is how often idle connections are closed, and waiting requests look at their backend again.
	sweepInterval = time.Second
	// maxRetired is when connections are no longer replaced. Each that a long stream keeps open counts against the service's limit.
	maxRetired = maxConns
)

// pool has the upstream connections of one client connection. Clients share none: the first request of a connection, which no client
// repeats, gets a server that has just accepted, as it does at layer 4.
type pool struct {
	client *client
	tunnel *proxy.Tunnel
	// ctx ends with the client's connection. A dial outlives its request, so that short deadlines do not prevent all connections.
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	groups  []*group
	latest  *group      // of the last request
	retired []*upstream // they still carry requests
	// idleSince is when the last request has ended.
	idleSince time.Time
	sweeper   *time.Timer // nil while there is no connection
	// changed is closed when all waiting requests should look again. It is nil while none waits.
	changed chan struct{}
}

// lease is one stream of a connection. Release it when the attempt has ended.
type lease struct {
	*upstream
	// isNew reports that the connection was opened for this attempt.
	isNew bool
}

// routing tells the pool about the backends of a request as they are now. It is called without the lock.
type routing interface {
	// hasAlternative reports whether a backend remains if the current one gives no connection.
	hasAlternative() bool
	// lookUp returns the backend at a place, if routing still has it.
	lookUp(place) (Backend, bool)
}

// errRerouted makes a request choose its backend again, because that has changed while it was waiting.
var errRerouted = errors.New("the backend has changed")

// get returns a connection that is reserved for one request.
func (p *pool) get(ctx context.Context, d *demand, r routing) (lease, error) {
	if u := p.tryReserve(d); u != nil {
		return lease{upstream: u}, nil
	}
	isLastResort := !r.hasAlternative()
	for {
		u, next, err := p.reserveOrDial(d, isLastResort)
		if u != nil || err != nil {
			return lease{upstream: u}, err
		}
		if next.dial != nil {
			u, err = p.await(ctx, d, next.dial, r)
			if u != nil || err != nil {
				return lease{upstream: u, isNew: true}, err
			}
		} else {
			select {
			case <-next.freed:
			case <-next.changed:
			case <-ctx.Done():
				return lease{}, ctx.Err()
			}
		}
		current, found := r.lookUp(d.place())
		if !found || current.Revision != d.Revision {
			wake.Notify(next.freed) // the next in line should know too
			return lease{}, errRerouted
		}
		if current.Rank > d.Rank {
			return lease{}, errRerouted
		}
	}
}

// pending is what a request waits for: a dial, or else a stream of an open connection.
type pending struct {
	dial    *dial
	freed   chan struct{}
	changed <-chan struct{}
}

// tryReserve is the path of most requests.
func (p *pool) tryReserve(d *demand) *upstream {
	p.mu.Lock()
	defer p.mu.Unlock()
	u, _ := p.reserve(p.groupOf(d.Backend), d)
	return u
}

// reserveOrDial returns a connection, or what to wait for.
func (p *pool) reserveOrDial(d *demand, isLastResort bool) (*upstream, pending, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groupOf(d.Backend)
	u, why := p.reserve(g, d)
	if u == nil && why == noConnection {
		servers := d.Export.Servers()
		d.takesAny = d.takesAny || len(servers) > 0 && !g.chooseServer(d, servers).IsValid()
		u, why = p.reserve(g, d)
	}
	switch {
	case u != nil:
		return u, pending{}, nil
	case why != noConnection:
		needsStreams := why == saturated && len(g.conns) < maxConns && !g.isAnchored(d)
		if needsStreams || g.wantsMore(d) { // a server that sends no SETTINGS may be frozen
			p.dialSpare(g, d)
		}
		return nil, pending{freed: g.freed, changed: p.changes()}, nil
	case errors.Is(g.dialErr, proxy.ErrDenied) && time.Since(g.dialedAt) < dialPause:
		return nil, pending{}, g.dialErr
	case g.dialing == nil:
		p.startDial(g, d, &dial{owner: d, isLastResort: isLastResort, isPatient: isLastResort && !d.Down})
	}
	return nil, pending{dial: g.dialing}, nil
}

// groupOf returns the group of a backend, without the connections that should get no further request.
func (p *pool) groupOf(b *Backend) *group {
	i := slices.IndexFunc(p.groups, func(g *group) bool { return g.place == b.place() })
	if i < 0 {
		i = len(p.groups)
		p.groups = append(p.groups, &group{place: b.place(), freed: make(chan struct{}, 1)})
	}
	if p.sweeper == nil {
		p.sweeper = time.AfterFunc(sweepInterval, p.sweep)
	}
	g, now := p.groups[i], time.Now()
	p.latest = g
	g.keepsExpired = len(p.retired) >= maxRetired
	g.follow(b, p.retire)
	g.retireWhere(func(u *upstream) bool { return !u.isAlive() || g.mayRace(u, now, p.idleSince) }, p.retire)
	return g
}

// reserve takes a stream, and dials in the background if the connection has expired, or a further one would spread the requests.
func (p *pool) reserve(g *group, d *demand) (*upstream, availability) {
	now := time.Now()
	u, why := g.reserve(d, now)
	if u == nil {
		return nil, why
	}
	g.noteUse(u, d)
	if g.isExpired(u, now) {
		p.dialSpare(g, d)
		return u, why
	}
	g.retireWhere(func(old *upstream) bool { return g.isExpired(old, now) }, p.retire)
	if u.isHTTP2() && g.requests%spreadAfter == 0 && g.wantsMore(d) {
		p.dialSpare(g, d)
	}
	return u, why
}

// release ends a lease. After a failure, further requests go to another server if there is one.
func (p *pool) release(u *upstream, b *Backend, hasFailed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer wake.Notify(u.group.freed)
	u.users.Add(-1)
	u.hold(0)
	p.idleSince = time.Now()
	u.idleSince = p.idleSince
	switch g := u.group; {
	case u.isRetired:
		if u.users.Load() == 0 {
			p.retired = slices.DeleteFunc(p.retired, func(other *upstream) bool { return other == u })
			u.closeWhenSent()
		}
	case !hasFailed || b.Ready < 2 || g.isAffine:
	case u.isHTTP2(): // other requests must not wait for its replacement
		g.lastFailed = u.server
		u.expires = p.idleSince
	default:
		g.lastFailed = u.server
		g.retireWhere(func(other *upstream) bool { return other == u }, p.retire)
	}
}

// retire closes a connection after its last request.
func (p *pool) retire(u *upstream) {
	u.isRetired = true
	if u.users.Load() == 0 {
		u.closeWhenSent()
	} else {
		p.retired = append(p.retired, u)
	}
}

// sweep closes idle connections, pings silent ones, and forgets unused groups.
func (p *pool) sweep() {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.wakeAll()
	now := time.Now()
	p.groups = slices.DeleteFunc(p.groups, func(g *group) bool {
		g.retireWhere(func(u *upstream) bool {
			isStillNeeded := g == p.latest && g.holdsAffinity(u)
			isOld := !u.isHTTP2() || !now.Before(u.expires)
			isUnused := u.users.Load() == 0 && now.Sub(u.idleSince) >= maxIdle && isOld && !isStillNeeded
			return isUnused || !u.isAlive()
		}, p.retire)
		return len(g.conns) == 0 && g.dialing == nil && !g.home.IsValid() && now.Sub(g.dialedAt) >= dialPause
	})
	isBusy := slices.ContainsFunc(p.groups, func(g *group) bool { return g.dialing != nil })
	for u := range p.all {
		u.pingIfSilent(now)
		isBusy = true
	}
	if isBusy {
		p.sweeper.Reset(sweepInterval)
	} else {
		p.sweeper = nil
	}
}

// pingServers closes the HTTP/2 connections with open streams whose servers do not respond.
func (p *pool) pingServers() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for u := range p.all {
		u.forwardPing()
	}
}

// all yields the open connections. The caller holds the lock.
func (p *pool) all(yield func(*upstream) bool) {
	conns := slices.Clone(p.retired)
	for _, g := range p.groups {
		conns = append(conns, g.conns...)
	}
	slices.Values(conns)(yield)
}

// close retires all connections, because the client has gone.
func (p *pool) close() {
	p.cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.groups {
		g.retireWhere(func(*upstream) bool { return true }, p.retire)
	}
}

// changes returns the channel to wait for. The caller holds the lock.
func (p *pool) changes() <-chan struct{} {
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.changed
}

// wakeAll makes the waiting requests look again. The caller holds the lock.
func (p *pool) wakeAll() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

func (p *pool) notify() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wakeAll()
}
