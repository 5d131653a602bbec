package requests

import (
	"math"
	"net/netip"
	"slices"
	"time"
)

const (
	// HTTP/2 spreads over the servers, with a further connection after every spreadAfter requests, up to maxConns. If servers
	// cannot be told apart, each connection gets a random one, so it takes spreadPerServer times as many.
	spreadAfter, maxConns, spreadPerServer = 8, 12, 3
	// choices is how many servers a request compares.
	choices = 3
	// safeIdle is how long an idle HTTP/1 connection is safe from a server that closes it. Gunicorn does so after 2 s.
	safeIdle = time.Second
	// maxIdle is below the 5 s after which Node.js and Apache do. They announce that in Keep-Alive, which clients do not get to see.
	maxIdle = 4 * time.Second
)

// place identifies a Backend.
type place struct {
	service, subset, cluster string
	port                     uint16
	pinned                   bool
}

func (b *Backend) place() place {
	return place{b.Target.Service, b.Target.Subset, b.Cluster, b.Target.Port, b.Pinned}
}

// group has one client's connections to one backend, and chooses among its servers. The pool's lock guards it.
type group struct {
	place
	conns    []*upstream // without the retired ones
	requests int
	// revision is the backend's record that conns were last checked against.
	revision any
	isAffine bool
	// home is the server that an affine client stays with. lastFailed is the one whose connection is being replaced after a failure.
	home, lastFailed netip.AddrPort
	// anchor takes the place of home if servers cannot be told apart. It is never replaced, as at layer 4.
	anchor *upstream
	// keepsExpired is set while the pool has too many retired connections to replace another.
	keepsExpired bool
	// freed wakes one request that waits for a stream.
	freed chan struct{}

	dialing *dial
	// dialErr is the result of the last dial, for dialPause.
	dialErr  error
	dialedAt time.Time
}

// ejections knows which servers are ejected for a request, and how busy they are with the requests of all clients.
type ejections interface {
	isEjected(server netip.AddrPort) bool
	isEjectedForAllPaths(server netip.AddrPort) bool
	loadOf(server netip.AddrPort) float64
}

// demand is an attempt's request for a connection.
type demand struct {
	*Backend
	// tried are the connections on which the request has failed.
	tried []*upstream
	ejections
	// takesAny is set if every server has failed, so that none is better than another.
	takesAny bool
	// blockedAt is the server whose connection the request has last waited for.
	blockedAt netip.AddrPort
}

func (d *demand) avoidsServer(server netip.AddrPort) bool {
	if !server.IsValid() || d.takesAny || d.Ready < 2 {
		return false
	}
	return slices.ContainsFunc(d.tried, func(u *upstream) bool { return u.server == server }) || d.isEjected(server)
}

// suits reports whether a request may use a connection.
func (g *group) suits(u *upstream, d *demand) bool {
	if g.isAnchored(d) {
		return u == g.anchor
	}
	if !u.server.IsValid() { // another connection has a chance of getting another server
		return d.Ready < 2 || !slices.Contains(d.tried, u)
	}
	staysHome := g.isAffine && g.home.IsValid() && !d.avoidsServer(g.home)
	if staysHome {
		return u.server == g.home
	}
	return !d.avoidsServer(u.server)
}

// holdsAffinity reports whether a connection is all that ties an affine client to its server.
func (g *group) holdsAffinity(u *upstream) bool { return g.isAffine && u == g.anchor }

// isAnchored reports whether a request must use the anchor.
func (g *group) isAnchored(d *demand) bool {
	return g.isAffine && g.anchor != nil && !g.anchor.isRetired && !slices.Contains(d.tried, g.anchor)
}

// noteUse counts a request. An affine client stays with its server, unless only a retry or one path has taken it elsewhere.
func (g *group) noteUse(u *upstream, d *demand) {
	g.requests++
	if !g.isAffine || len(d.tried) > 0 {
		return
	}
	if !u.server.IsValid() {
		g.anchor = u
	}
	isDetour := g.home.IsValid() && u.server != g.home && d.isEjected(g.home) && !d.isEjectedForAllPaths(g.home)
	if !isDetour {
		g.home = u.server
	}
}

// follow retires the connections to servers that have left the backend's record. If they cannot be told apart, any may have.
func (g *group) follow(b *Backend, retire func(*upstream)) {
	g.isAffine = b.Affine
	if g.revision == b.Revision {
		return
	}
	g.revision = b.Revision
	if len(g.conns) == 0 && !g.home.IsValid() {
		return
	}
	servers := b.Export.Servers()
	if !slices.Contains(servers, g.home) {
		g.home = netip.AddrPort{}
	}
	g.retireWhere(func(u *upstream) bool { return !g.holdsAffinity(u) && !slices.Contains(servers, u.server) }, retire)
}

func (g *group) retireWhere(matches func(*upstream) bool, retire func(*upstream)) {
	g.conns = slices.DeleteFunc(g.conns, func(u *upstream) bool {
		if !matches(u) {
			return false
		}
		retire(u)
		return true
	})
}

// mayRace reports whether the server may be closing an idle HTTP/1 connection. If it has been idle no longer than the client's own,
// the client would have taken the same risk at layer 4, and knows what to repeat.
func (g *group) mayRace(u *upstream, now, clientIdleSince time.Time) bool {
	if u.isHTTP2() || u.users.Load() > 0 || g.holdsAffinity(u) {
		return false
	}
	idle := now.Sub(u.idleSince)
	return idle >= maxIdle || idle >= safeIdle && u.idleSince.Before(clientIdleSince)
}

func (g *group) isExpired(u *upstream, now time.Time) bool {
	return !now.Before(u.expires) && !g.holdsAffinity(u) && !g.keepsExpired
}

// availability says why no connection could be reserved.
type availability int

const (
	noConnection availability = iota
	settling                  // they wait for their servers' SETTINGS
	saturated                 // one has reached its server's limit on streams
)

// leastBusy returns the index of the connection to try first. Comparing a few is nearly as good as comparing all (Mitzenmacher, "The
// power of two choices"). Equal ones take turns.
func (g *group) leastBusy(d *demand, now time.Time) int {
	best, least, compared := g.requests, math.Inf(1), 0
	if len(g.conns) < 2 || g.isAffine || !g.conns[0].isHTTP2() {
		return best
	}

	for n := g.requests; n < g.requests+len(g.conns) && compared < choices && least > 0; n++ {
		u := g.conns[n%len(g.conns)]
		if g.isExpired(u, now) || !g.suits(u, d) {
			continue
		}
		load := float64(u.users.Load()) // all that is known behind a ClusterIP
		if u.server.IsValid() {
			load = d.loadOf(u.server)
		}
		if load < least {
			best, least = n, load
		}
		compared++
	}
	return best
}

// reserve takes a suitable connection, beginning with the least busy one. An expired one serves only until there is another.
func (g *group) reserve(d *demand, now time.Time) (_ *upstream, why availability) {
	first := g.leastBusy(d, now)
	for _, expired := range [...]bool{false, true} {
		for n := range g.conns {
			u := g.conns[(first+n)%len(g.conns)]
			switch {
			case g.isExpired(u, now) != expired || !g.suits(u, d):
			case u.reserve():
				return u, why
			case u.awaitsSettings():
				why = max(why, settling)
				d.blockedAt = u.server
			case u.isHTTP2() && u.users.Load() > 0:
				why = saturated
				d.blockedAt = u.server
			}
		}
	}
	return nil, why
}

// wantsMore reports whether a further HTTP/2 connection would spread the requests better.
func (g *group) wantsMore(d *demand) bool {
	if g.isAffine || d.Ready < 2 {
		return false
	}
	wanted := d.Ready
	if !g.conns[0].server.IsValid() {
		wanted *= spreadPerServer
	}
	return len(g.conns) < min(wanted, maxConns)
}

// chooseServer returns the server for a new connection, or zero if the request avoids all of them.
func (g *group) chooseServer(d *demand, servers []netip.AddrPort) (best netip.AddrPort) {
	if g.isAffine && g.home.IsValid() && !d.avoidsServer(g.home) {
		return g.home
	}

	bestCost, least, compared := math.MaxInt, 0.0, 0
	for _, server := range servers {
		cost := g.costOf(server)
		if cost > bestCost || d.avoidsServer(server) {
			continue
		}
		if g.isAffine { // the first is the client's own
			return server
		}

		load := d.loadOf(server)
		if cost < bestCost || load < least {
			best, bestCost, least = server, cost, load
		}
		compared++
		if bestCost == 0 && (least == 0 || compared >= choices) {
			break
		}
	}
	return best
}

// costOf ranks a server for a new connection: one that the client does not use yet is best.
func (g *group) costOf(server netip.AddrPort) int {
	switch {
	case server == g.lastFailed:
		return 2
	case slices.ContainsFunc(g.conns, func(u *upstream) bool { return u.server == server }):
		return 1
	}
	return 0
}
