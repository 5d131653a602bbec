package requests

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/pkg/loop"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
)

// This file lends connections to servers (upstreams) to the requests of one client connection. The pool has a group of
// upstreams for each backend. A request reserves an upstream, or one stream of it in HTTP/2, and releases it afterwards. If
// none is free, the request waits for a dial or for another request.
//
// A connection goes through these stages:
//
//	fresh    It is in its group, and takes requests.
//	expired  It is too old, or its server has failed. It takes requests only until a fresh one is open.
//	retired  It has left its group, and only finishes its requests. A dead or idle connection gets here directly.
//	closed   Its last request has ended.
//
// Requests move connections along these stages, and so does the sweep, the pool's periodic cleanup. Pings find the dead
// connections. The functions for these stages that do not take the pool's lock are called with it.
//
// A waiting request looks again after either of two signals:
//
//	group.streamFreed   wakes one request, when another has released an upstream of the group
//	pool.changed        wakes all requests, when a dial ends, when a server's SETTINGS apply, and at each sweep

// pool has the upstreams of one client connection.
//
// Clients do not share upstreams, because a server may close a reused connection just as a request arrives. HTTP clients
// expect that, and repeat the request, but only if they have reused their own connection too. So a client's first request
// needs a new connection to the server, as it would get without this package.
type pool struct {
	client *client
	tunnel *proxy.Tunnel
	// ctx ends with the client's connection. Dials use it instead of their request's context, so that short deadlines
	// do not prevent all connections.
	ctx    context.Context
	cancel context.CancelFunc

	// mu guards the rest, the groups with their dials, and the stage and ping times of each upstream.
	mu        sync.Mutex
	groups    []*group
	lastUsed  *group      // the group of the last request
	retired   []*upstream // they get no new requests, but still carry some
	idleSince time.Time   // when the last request has ended
	sweeper   *time.Timer // runs sweep. It is nil while the pool has no connection
	// changed is closed when all waiting requests should look again. It is nil while none waits.
	changed chan struct{}
}

func newPool(c *client, tunnel *proxy.Tunnel) *pool {
	p := &pool{client: c, tunnel: tunnel}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// routing tells the pool about the backends of a waiting request, as they are now. It is called without the lock.
type routing interface {
	// hasAlternative reports whether a backend remains if the current one gives no connection.
	hasAlternative(current backendKey) bool
	// lookUp returns a backend, if the request can still be routed to it.
	lookUp(backendKey) (Backend, bool)
}

// errBackendChanged makes a waiting request choose its backend again.
var errBackendChanged = errors.New("the backend has changed")

// get reserves a connection for one attempt, which must release it. isNew reports that it was opened for this attempt.
// The error is errBackendChanged, that of ctx, that of a failed dial, or proxy.ErrUnreachable if get stops waiting for a dial.
func (p *pool) get(ctx context.Context, d *demand, r routing) (_ *upstream, isNew bool, _ error) {
	if u := p.reserveOpen(d); u != nil {
		return u, false, nil
	}

	hasAlternative := r.hasAlternative(d.backend.key()) // only for starting a dial. awaitDial checks again while it waits
	for {
		reused, next, err := p.reserveOrDial(d, hasAlternative)
		if reused != nil || err != nil {
			return reused, false, err
		}

		dialed, err := p.await(ctx, d, next, r)
		if err != nil {
			return nil, false, err
		}
		if dialed != nil {
			return dialed, true, nil
		}

		// A stream may be free now, or another request's dial has succeeded. Look again, if the backend is still the same.
		if err := recheckBackend(d.backend, next, r); err != nil {
			return nil, false, err
		}
	}
}

// recheckBackend returns errBackendChanged if a request's backend has changed or lost rank during a wait.
func recheckBackend(b *Backend, awaited pending, r routing) error {
	switch current, found := r.lookUp(b.key()); {
	case !found || current.Revision != b.Revision:
		loop.Notify(awaited.streamFreed) // so that the next waiting request notices too. It is nil after a dial, which wakes all
		return errBackendChanged
	case current.Rank > b.Rank:
		// Pass no signal on: the next release or sweep wakes the others. An ejected backend gets one trial request, and ranks
		// worse meanwhile. If this request is that trial, it comes back to the same backend, and would wake itself in a loop.
		return errBackendChanged
	}
	return nil
}

// pending is what a request waits for: a dial, or else a stream of an open connection.
type pending struct {
	dial        *dial // if it is set, the channels are nil
	streamFreed chan struct{}
	poolChanged <-chan struct{}
}

// await returns the connection that the request's own dial has opened, or nil when the request should look again.
func (p *pool) await(ctx context.Context, d *demand, next pending, r routing) (*upstream, error) {
	if next.dial != nil {
		return p.awaitDial(ctx, d, next.dial, r)
	}

	select {
	case <-next.streamFreed:
	case <-next.poolChanged:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return nil, nil
}

// reserveOpen is the fast path of reserveOrDial, which is enough for most requests. It returns nil if no connection is free.
func (p *pool) reserveOpen(d *demand) *upstream {
	p.mu.Lock()
	defer p.mu.Unlock()

	g, now := p.prepareGroup(d.backend), time.Now()
	u, _ := g.reserve(d, now)
	if u != nil {
		p.maintainAfterUse(g, u, d, now)
	}
	return u
}

// reserveOrDial returns exactly one of three things: a connection, what to wait for, or the error of a recent denial.
// hasAlternative says that the request has another backend.
func (p *pool) reserveOrDial(d *demand, hasAlternative bool) (*upstream, pending, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	g, now := p.prepareGroup(d.backend), time.Now()
	u, shortage := g.reserve(d, now)
	if shortage == needsDial {
		// If the request avoids all servers, a new connection is no better than the open ones. It takes any from now on.
		d.takesAnyServer = d.takesAnyServer || g.avoidsAllServers(d)
		u, shortage = g.reserve(d, now)
	}

	switch {
	case u != nil:
		p.maintainAfterUse(g, u, d, now)
		return u, pending{}, nil

	case shortage == needsSettings || shortage == needsFreeStream: // suitable HTTP/2 connections exist, but are busy
		if g.wouldSpareHelp(d, shortage) {
			p.dialSpare(g, d)
		}
		return nil, pending{streamFreed: g.streamFreed, poolChanged: p.nextChange()}, nil

	case g.hasDialJustFailed() && errors.Is(g.dialErr, proxy.ErrDenied):
		return nil, pending{}, g.dialErr

	default: // the request needs a new connection
		if g.dial == nil {
			p.dialFor(g, d, hasAlternative)
		}
		return nil, pending{dial: g.dial}, nil
	}
}

// prepareGroup readies the group of a backend for a request, and returns it. It creates the group and starts the sweep if
// necessary, and retires the connections that should get no further request. The caller holds the lock.
func (p *pool) prepareGroup(b *Backend) *group {
	i := slices.IndexFunc(p.groups, func(g *group) bool { return g.key == b.key() })
	if i < 0 {
		i = len(p.groups)
		p.groups = append(p.groups, &group{key: b.key(), streamFreed: make(chan struct{}, 1)})
	}
	if p.sweeper == nil {
		p.sweeper = time.AfterFunc(sweepInterval, p.sweep)
	}

	g, now := p.groups[i], time.Now()
	p.lastUsed = g
	g.keepsExpired = len(p.retired) >= maxRetired // so that long streams do not pile up retired connections
	g.isAffine = b.Affine                         // before retiring, which keeps the connection that session affinity depends on

	p.retireRemovedServers(g, b, now)
	p.retireWhere(g, func(u *upstream) bool { return !u.isAlive() || g.mayServerBeClosing(u, now, p.idleSince) })
	return g
}

// maintainAfterUse records that a request has reserved u, and renews or grows the group. The caller holds the lock.
func (p *pool) maintainAfterUse(g *group, u *upstream, d *demand, now time.Time) {
	g.noteUse(u, d)

	// Expired connections serve until a fresh one is open, so that no request waits for the replacement.
	if g.isExpired(u, now) {
		p.dialSpare(g, d)
		return
	}
	p.retireWhere(g, func(old *upstream) bool { return g.isExpired(old, now) })

	// While requests keep coming, spread them over more servers.
	if u.isHTTP2() && g.requests%spreadAfter == 0 && g.wantsMoreConns(d) {
		p.dialSpare(g, d)
	}
}

// release ends a reservation. If the server has failed, further requests go to another one where that is possible.
func (p *pool) release(u *upstream, b *Backend, hasServerFailed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer loop.Notify(u.group.streamFreed)

	u.noteRequestEnded()
	p.idleSince = time.Now()
	u.idleSince = p.idleSince

	switch {
	case u.isRetired:
		p.closeIfDrained(u)
	case hasServerFailed && b.Ready > 1 && !u.group.isAffine:
		p.replaceAfterFailure(u, p.idleSince)
	}
}

// nextChange returns a channel that is closed when waiting requests should look again. The caller holds the lock.
func (p *pool) nextChange() <-chan struct{} {
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.changed
}

// wakeAll makes the waiting requests look again.
func (p *pool) wakeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.wakeAllLocked()
}

func (p *pool) wakeAllLocked() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

const (
	// sweepInterval is how often idle connections are closed, and waiting requests look at their backend again.
	sweepInterval = time.Second
	// maxRetired suspends expiry while a pool has this many retired connections (group.keepsExpired). Long streams keep
	// retired connections open, and each counts against the service's limit of connections.
	maxRetired = maxConns
	// kubeProxyLag is how much later than the tunnel an exporting cluster's kube-proxy may drop a server. By default it
	// changes its rules at most once a second. The rest is a margin, kept short because it adds to the preStop sleep that servers need.
	kubeProxyLag = 3 * time.Second

	// A server may close an idle HTTP/1 connection just as a request is sent on it. mayServerBeClosing avoids that race
	// with the next two limits.

	// safeIdle is the idle time below which reuse counts as safe. It is half of Gunicorn's timeout of 2 s.
	safeIdle = time.Second
	// maxIdle is the idle time at which reuse ends. It is below the 5 s after which Node.js and Apache close. They announce
	// that timeout in the Keep-Alive header, but clients do not get to see the header, and so cannot heed it.
	maxIdle = 4 * time.Second
)

// isExpired reports whether a connection should be replaced. The connection that session affinity depends on never
// expires, and none does while the pool has maxRetired retired ones.
func (g *group) isExpired(u *upstream, now time.Time) bool {
	return !now.Before(u.expires) && !g.holdsAffinity(u) && !g.keepsExpired
}

// retireWhere retires the connections of a group that match.
func (p *pool) retireWhere(g *group, matches func(*upstream) bool) {
	g.conns = slices.DeleteFunc(g.conns, func(u *upstream) bool {
		if !matches(u) {
			return false
		}
		p.retire(u)
		return true
	})
}

func (p *pool) retireAll(g *group) { p.retireWhere(g, func(*upstream) bool { return true }) }

// retire closes a connection after its last request. The caller keeps it out of group.conns.
func (p *pool) retire(u *upstream) {
	u.isRetired = true
	if u.inFlight.Load() == 0 {
		u.closeWhenSent()
	} else {
		p.retired = append(p.retired, u)
	}
}

// closeIfDrained closes a retired connection if its last request has ended.
func (p *pool) closeIfDrained(u *upstream) {
	if u.inFlight.Load() == 0 {
		p.retired = slices.DeleteFunc(p.retired, func(other *upstream) bool { return other == u })
		u.closeWhenSent()
	}
}

// replaceAfterFailure moves further requests off a connection whose server has just failed a request.
func (p *pool) replaceAfterFailure(u *upstream, now time.Time) {
	u.group.lastFailed = u.server
	if u.isHTTP2() { // it only expires, because other requests must not wait for its replacement
		u.expires = now
		return
	}
	p.retireWhere(u.group, func(other *upstream) bool { return other == u })
}

// retireRemovedServers retires the connections to servers that the backend no longer lists. Behind a ClusterIP or a
// gateway, a connection's server is unknown, so any change of the backend's record may have removed it. Its replacement may
// reach the same server, until kube-proxy has followed. So the check is repeated after kubeProxyLag.
func (p *pool) retireRemovedServers(g *group, b *Backend, now time.Time) {
	hasChanged := g.checkedRevision != b.Revision
	isRecheckDue := !g.recheckAt.IsZero() && !now.Before(g.recheckAt)
	if !hasChanged && !isRecheckDue {
		return
	}
	g.checkedRevision = b.Revision
	if isRecheckDue {
		g.recheckAt = time.Time{}
	}

	hasHome := g.home.IsValid()
	if len(g.conns) == 0 && !hasHome {
		return
	}
	if hasChanged {
		g.recheckAt = now.Add(kubeProxyLag)
	}

	servers := b.Export.Servers()
	if !slices.Contains(servers, g.home) { // session affinity must choose another server
		g.home = netip.AddrPort{}
	}
	p.retireWhere(g, func(u *upstream) bool {
		isUnknown := !u.server.IsValid()
		mayBeRemoved := isUnknown || !slices.Contains(servers, u.server)
		return mayBeRemoved && !g.holdsAffinity(u)
	})
}

// mayServerBeClosing reports whether a request on an idle HTTP/1 connection could race with the server's idle timeout.
func (g *group) mayServerBeClosing(u *upstream, now, clientIdleSince time.Time) bool {
	if u.isHTTP2() || u.inFlight.Load() > 0 || g.holdsAffinity(u) {
		return false
	}

	switch idle := now.Sub(u.idleSince); {
	case idle < safeIdle:
		return false
	case idle >= maxIdle:
		return true
	default:
		// A client that reuses an idle connection accepts this race, and knows which requests to repeat. So the upstream is
		// avoided only if it adds to the client's risk, by having been idle for longer than the client's own connection.
		return u.idleSince.Before(clientIdleSince)
	}
}

// sweep closes idle connections, pings those that receive nothing, and forgets unused groups. It runs on the pool's timer.
func (p *pool) sweep() {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.wakeAllLocked()
	now := time.Now()

	for _, g := range p.groups {
		p.retireWhere(g, func(u *upstream) bool { return p.isUnused(g, u, now) || !u.isAlive() })
	}

	// An empty group may still know the client's server for session affinity, or the result of a recent dial.
	p.groups = slices.DeleteFunc(p.groups, func(g *group) bool {
		isEmpty := len(g.conns) == 0 && g.dial == nil
		isWorthRemembering := g.home.IsValid() || now.Sub(g.dialedAt) < dialPause
		return isEmpty && !isWorthRemembering
	})

	needsNextSweep := slices.ContainsFunc(p.groups, func(g *group) bool { return g.dial != nil })
	for _, u := range p.openConns() {
		u.pingIfQuiet(now)
		needsNextSweep = true
	}

	if needsNextSweep {
		p.sweeper.Reset(sweepInterval)
	} else {
		p.sweeper = nil
	}
}

// isUnused reports whether a connection has been idle for long enough to close it. An HTTP/2 connection stays until it expires.
func (p *pool) isUnused(g *group, u *upstream, now time.Time) bool {
	if g == p.lastUsed && g.holdsAffinity(u) { // a new connection might take the client to another server
		return false
	}
	if u.isHTTP2() && now.Before(u.expires) {
		return false
	}
	return u.inFlight.Load() == 0 && now.Sub(u.idleSince) >= maxIdle
}

// pingServers forwards the client's HTTP/2 keepalive. That closes the connections in use whose servers do not respond.
func (p *pool) pingServers() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, u := range p.openConns() {
		u.forwardPing()
	}
}

// openConns returns all open connections, including the retired ones.
func (p *pool) openConns() []*upstream {
	conns := slices.Clone(p.retired)
	for _, g := range p.groups {
		conns = append(conns, g.conns...)
	}
	return conns
}

// close cancels the dials and retires all connections, because the client has gone.
func (p *pool) close() {
	p.cancel()

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.groups {
		p.retireAll(g)
	}
}
