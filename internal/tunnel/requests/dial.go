package requests

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// dial is a connection that is being opened.
type dial struct {
	// isLastResort is set if the request has no other backend. isPatient makes it wait for a cluster that does not answer.
	isLastResort, isPatient bool
	// owner is the request that gets the connection, or nil.
	owner *demand

	isDone   bool
	upstream *upstream // reserved for the owner
	err      error
}

// await waits for a dial. Without an error, only its owner gets the connection.
func (p *pool) await(ctx context.Context, d *demand, awaited *dial, r routing) (*upstream, error) {
	var gaveUp error
	p.mu.Lock()
	defer p.mu.Unlock()
	for !awaited.isDone && gaveUp == nil {
		changed := p.changes()
		p.mu.Unlock()
		if awaited.isPatient && (r.hasAlternative() || isDown(r, d.place())) {
			gaveUp = proxy.ErrUnreachable
		} else if !wake.Wait(ctx, changed) {
			gaveUp = ctx.Err()
		}
		p.mu.Lock()
	}
	switch {
	case !awaited.isDone:
		if awaited.owner == d {
			awaited.owner = nil
		}
		return nil, gaveUp
	case awaited.owner == d:
		return awaited.upstream, awaited.err
	}
	return nil, awaited.err
}

// isDown reports whether a backend is known to be down by now, or is gone.
func isDown(r routing, at place) bool {
	b, found := r.lookUp(at)
	return !found || b.Down
}

// dialSpare opens a connection that no request depends on.
func (p *pool) dialSpare(g *group, d *demand) {
	hasJustFailed := g.dialErr != nil && time.Since(g.dialedAt) < dialPause
	if g.dialing == nil && !hasJustFailed {
		p.startDial(g, d, &dial{})
	}
}

func (p *pool) startDial(g *group, d *demand, started *dial) {
	g.dialing = started
	backend, servers := *d.Backend, d.Export.Servers()
	wanted := g.chooseServer(d, servers)
	go func() {
		u, err := p.open(&backend, wanted, started)
		if err == nil && !slices.Contains(servers, u.server) { // the exporter's list is newer
			u.server = netip.AddrPort{}
		}
		p.finishDial(g, backend.Revision, u, err)
	}()
}

// open connects to a server, or to any if that is zero.
func (p *pool) open(b *Backend, server netip.AddrPort, d *dial) (*upstream, error) {
	stream, err := p.tunnel.Open(p.ctx, b.Target, proxy.Client{
		Identify: func(context.Context) access.Client { return p.client.identity },
		Upstream: &proxy.Upstream{Peers: b.Export.Peers, Server: server, HasAlternative: !d.isLastResort, IsPatient: d.isPatient, Pinned: b.Pinned},
	}, nil)
	if err != nil {
		return nil, err
	}
	if got := stream.Server(); got.IsValid() && got != server { // the exporter has tried that one first
		passedOver := p.tunnel.BeginAttempt(b.Target, b.Cluster, outlier.Scope{Server: server})
		passedOver.End(outlier.Refused)
	}
	u, err := newUpstream(p.client, stream, p.tunnel.Account(), b.Target.Service)
	if err == nil {
		u.server = stream.Server()
	}
	return u, err
}

func (p *pool) finishDial(g *group, revision any, u *upstream, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.wakeAll()
	d, now := g.dialing, time.Now()
	g.dialing = nil
	g.dialErr, g.dialedAt = err, now
	d.isDone = true
	d.err = err
	if err != nil {
		if errors.Is(err, proxy.ErrDenied) {
			g.retireWhere(func(*upstream) bool { return true }, p.retire)
		}
		return
	}
	u.group = g
	g.lastFailed = netip.AddrPort{}
	if d.owner != nil && u.reserve() {
		d.upstream = u
		g.noteUse(u, d.owner)
	} else if d.owner != nil {
		d.err = errReset
	}
	if p.ctx.Err() != nil {
		p.retire(u)
		return
	}
	if g.revision != revision {
		g.revision = nil // the next request checks this connection too
	}
	if len(g.conns) == maxConns {
		oldest := g.conns[0]
		g.retireWhere(func(other *upstream) bool { return other == oldest }, p.retire)
	}
	g.conns = append(g.conns, u)
}
