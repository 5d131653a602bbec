package requests

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/routing/outlier"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
)

// This file finds a request an open connection to its backend. The request avoids the servers on which it has already
// failed, and those that the outlier detection has ejected.
//
// A connection's server is known only if the backend lists its Pods. Behind a ClusterIP or a gateway it is unknown, and
// its address is zero.

// group has the connections from one client connection to one backend. The pool's lock guards it.
//
// HTTP/2 would send everything on one connection. So the group grows while requests keep coming, and each request takes the
// least busy connection. Each new connection, also in HTTP/1, goes to the least busy server.
//
// A client with session affinity is kept on one server. If the backend lists its Pods, that server is the client's home,
// and any connection to it will do. Behind a ClusterIP or a gateway, servers cannot be told apart, so the client stays with
// one connection, its anchor. The anchor does not expire, just as a direct connection would not. A client can have both, if
// only some of its connections have a known server. The anchor then comes first.
type group struct {
	key   backendKey
	conns []*upstream // oldest first, without the retired ones
	// requests counts the requests so far, so that connections can take turns.
	requests int
	// streamFreed wakes one request that waits for an HTTP/2 stream.
	streamFreed chan struct{}

	// These fields decide which connections are replaced, and by which.
	//
	// checkedRevision is the revision whose servers conns were last checked against.
	checkedRevision Revision
	// recheckAt is when conns are checked against the same revision once more, or zero.
	recheckAt time.Time
	// keepsExpired is set while the pool has too many retired connections to replace another.
	keepsExpired bool
	// lastFailed is the server whose connection is being replaced after a failure, or zero.
	lastFailed netip.AddrPort

	isAffine bool
	home     netip.AddrPort
	anchor   *upstream

	dial     *dial     // the dial in progress, or nil
	dialErr  error     // the error of the last dial, or nil. It is heeded until dialPause after dialedAt
	dialedAt time.Time // when the last dial has ended
}

// demand describes the connection that an attempt needs.
type demand struct {
	backend *Backend
	tunnel  *proxy.Tunnel  // knows which servers are ejected or busy
	scope   *outlier.Scope // the request's client and path
	// failedConns are the connections on which the request has failed.
	failedConns []*upstream

	// The pool sets these while it searches.
	takesAnyServer bool           // every server has failed or is ejected, so none is better than another
	awaitedServer  netip.AddrPort // the server whose connection the request has last waited for
}

// shortage says why no connection could be reserved. If several reasons apply, the highest counts.
type shortage int

const (
	noShortage      shortage = iota // a connection was reserved
	needsDial                       // no connection suits the request, or all suitable HTTP/1 connections are in use
	needsSettings                   // an HTTP/2 connection waits for its server's SETTINGS
	needsFreeStream                 // an HTTP/2 connection has reached its server's limit on streams
)

// reserve reserves a suitable connection. It tries the fresh connections before the expired ones, which are due to be
// replaced, and begins with the least busy. If none is free, it returns nil and the shortage, and may set d.awaitedServer.
func (g *group) reserve(d *demand, now time.Time) (*upstream, shortage) {
	shortage := needsDial
	first := g.leastBusy(d, now)
	for _, wantsExpired := range [...]bool{false, true} { // one pass for the fresh connections, one for the expired
		for n := range g.conns {
			u := g.conns[(first+n)%len(g.conns)]
			if g.isExpired(u, now) != wantsExpired || !g.suits(u, d) {
				continue
			}
			if u.reserve() {
				return u, noShortage
			}

			// The connection suits, but is not free. Note whether the request can wait for it.
			switch {
			case u.awaitsSettings():
				shortage = max(shortage, needsSettings)
				d.awaitedServer = u.server
			case u.isHTTP2() && u.inFlight.Load() > 0:
				shortage = needsFreeStream
				d.awaitedServer = u.server
			}
		}
	}
	return nil, shortage
}

// suits reports whether a request may use a connection.
func (g *group) suits(u *upstream, d *demand) bool {
	switch {
	case g.mustUseAnchor(d):
		return u == g.anchor
	case !u.server.IsValid(): // after a failure, another connection has a chance of getting another server
		return d.hasOnlyOneServer() || !slices.Contains(d.failedConns, u)
	case g.mustUseHome(d):
		return u.server == g.home
	}
	return !d.avoidsServer(u.server)
}

// noteUse records that a request has reserved a connection.
func (g *group) noteUse(u *upstream, d *demand) {
	g.requests++
	g.updateAffinity(u, d)
}

// avoidsAllServers reports whether the backend lists its servers, and the request avoids each of them.
func (g *group) avoidsAllServers(d *demand) bool {
	servers := d.backend.Export.Servers()
	return len(servers) > 0 && !g.chooseServer(d, servers).IsValid()
}

// hasOnlyOneServer reports whether the backend has no second ready server to turn to.
func (d *demand) hasOnlyOneServer() bool { return d.backend.Ready < 2 }

// avoidsServer reports whether the request should go to another server of its backend.
func (d *demand) avoidsServer(server netip.AddrPort) bool {
	if !server.IsValid() || d.takesAnyServer || d.hasOnlyOneServer() {
		return false
	}
	hasFailedThere := slices.ContainsFunc(d.failedConns, func(u *upstream) bool { return u.server == server })
	return hasFailedThere || d.isEjected(server)
}

// isEjected reports whether a server is ejected for the request's client and HTTP path.
func (d *demand) isEjected(server netip.AddrPort) bool {
	scope := outlier.Scope{Client: d.scope.Client, Path: d.scope.Path, Server: server}
	return d.tunnel.IsEjected(d.backend.Target, d.backend.Cluster, scope)
}

// loadOf returns how busy a server is with the requests of all clients.
func (d *demand) loadOf(server netip.AddrPort) float64 {
	return d.tunnel.Results().Load(d.backend.Target, d.backend.Cluster, server)
}

const (
	// spreadAfter is the number of HTTP/2 requests after which a further connection is opened.
	spreadAfter = 8
	// maxConns bounds the connections of a group.
	maxConns = 12
	// connsPerUnknownServer applies behind a ClusterIP or a gateway. Each connection gets a random server there, so it
	// takes more connections to reach them all.
	connsPerUnknownServer = 3

	// maxCompared is how many servers a request compares. A few are nearly as good as all (Mitzenmacher, "The power of
	// two choices").
	maxCompared = 3
)

// leastBusy returns the index of the connection to try first, modulo len(g.conns). Equally busy connections take turns.
// Loads are compared only in HTTP/2, where requests share a connection, and not if session affinity decides.
func (g *group) leastBusy(d *demand, now time.Time) int {
	start := g.requests // grows with each request, so the search starts at the next connection each time
	if len(g.conns) < 2 || g.isAffine || !g.conns[0].isHTTP2() {
		return start
	}

	best, leastLoad, compared := start, math.Inf(1), 0
	for n := start; n < start+len(g.conns); n++ {
		u := g.conns[n%len(g.conns)]
		if g.isExpired(u, now) || !g.suits(u, d) {
			continue
		}

		load := float64(u.inFlight.Load()) // all that is known behind a ClusterIP
		if u.server.IsValid() {
			load = d.loadOf(u.server)
		}
		if load < leastLoad {
			best, leastLoad = n, load
		}

		compared++
		if leastLoad <= 0 || compared >= maxCompared {
			break
		}
	}
	return best
}

// wantsMoreConns reports whether a further HTTP/2 connection would spread the requests better. The group must not be empty.
func (g *group) wantsMoreConns(d *demand) bool {
	if g.isAffine || d.hasOnlyOneServer() {
		return false
	}

	wanted := d.backend.Ready // one connection for each ready server
	if !g.conns[0].server.IsValid() {
		wanted *= connsPerUnknownServer
	}
	return len(g.conns) < min(wanted, maxConns)
}

// wouldSpareHelp reports whether a further connection may shorten the wait for busy HTTP/2 connections. It may even do so
// while these await SETTINGS, because a server that sends none may be frozen.
func (g *group) wouldSpareHelp(d *demand, shortage shortage) bool {
	// A further connection has streams of its own, unless session affinity ties the request to the anchor.
	addsUsableStreams := shortage == needsFreeStream && len(g.conns) < maxConns && !g.mustUseAnchor(d)
	mayReachAnotherServer := g.wantsMoreConns(d)
	return addsUsableStreams || mayReachAnotherServer
}

// serverCost ranks a server for a new connection. Lower is better.
type serverCost int

const (
	costUnused    serverCost = iota // the client has no connection to it yet
	costConnected                   // the client has one
	costFailed                      // its connection is being replaced after a failure
)

// chooseServer returns the server for a new connection: the least busy among those with the lowest cost. It returns zero
// if the request avoids all servers, because they are ejected or have already failed it.
func (g *group) chooseServer(d *demand, servers []netip.AddrPort) (best netip.AddrPort) {
	if g.mustUseHome(d) {
		return g.home
	}

	bestCost, leastLoad, compared := serverCost(math.MaxInt), 0.0, 0
	for _, server := range servers {
		cost := g.costOf(server)
		if cost > bestCost || d.avoidsServer(server) {
			continue
		}
		if g.isAffine { // the list starts with the server that the client should stay with
			return server
		}

		load := d.loadOf(server)
		if cost < bestCost || load < leastLoad {
			best, bestCost, leastLoad = server, cost, load
		}

		// The servers are in random order, so the first few are a random sample. Go on, though, until one is unused.
		compared++
		hasSeenEnough := leastLoad == 0 || compared >= maxCompared
		if hasSeenEnough && bestCost == costUnused {
			break
		}
	}
	return best
}

func (g *group) costOf(server netip.AddrPort) serverCost {
	switch {
	case server == g.lastFailed:
		return costFailed
	case slices.ContainsFunc(g.conns, func(u *upstream) bool { return u.server == server }):
		return costConnected
	}
	return costUnused
}

// mustUseHome reports whether a request must go to the home server. It need not if that server is ejected, or has
// already failed the request.
func (g *group) mustUseHome(d *demand) bool {
	return g.isAffine && g.home.IsValid() && !d.avoidsServer(g.home)
}

// mustUseAnchor reports whether a request must use the anchor. It need not if it has already failed there.
func (g *group) mustUseAnchor(d *demand) bool {
	hasAnchor := g.isAffine && g.anchor != nil && !g.anchor.isRetired
	return hasAnchor && !slices.Contains(d.failedConns, g.anchor)
}

// holdsAffinity reports whether a connection is all that ties the client to its server.
func (g *group) holdsAffinity(u *upstream) bool { return g.isAffine && u == g.anchor }

// updateAffinity ties the client to the connection that a request has reserved, unless that is only a detour.
func (g *group) updateAffinity(u *upstream, d *demand) {
	if !g.isAffine || d.isRetryAfterFailure() {
		return
	}

	// If the home is ejected for only this request's URL path, the client's other requests can stay there.
	keepsHome := g.home.IsValid() && u.server != g.home && d.isEjectedForOnlyItsPath(g.home)
	if !keepsHome {
		g.home = u.server // zero, and so no home, if the server is unknown
	}

	if !u.server.IsValid() { // otherwise an earlier anchor stays, until it is retired
		g.anchor = u
	}
}

// isRetryAfterFailure reports whether the request avoids a connection, and its server, because it has failed there.
func (d *demand) isRetryAfterFailure() bool { return len(d.failedConns) > 0 }

func (d *demand) isEjectedForOnlyItsPath(server netip.AddrPort) bool {
	allPaths := outlier.Scope{Client: d.scope.Client, Server: server}
	return d.isEjected(server) && !d.tunnel.IsEjected(d.backend.Target, d.backend.Cluster, allPaths)
}
