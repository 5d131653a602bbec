package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/isthmus-dns/isthmus/pkg/limit"
	"github.com/isthmus-dns/isthmus/tunnel/link"
)

// This file serves remote clusters. It admits their links. Each stream on a link gets a local server, and a bridge that copies
// between the two.

// ServeLink takes over a connection from a remote tunnel that has arrived through a relay instead of the port.
func (t *Tunnel) ServeLink(raw net.Conn) {
	const relayed = true
	if serve := t.admitLink(raw, relayed); serve != nil && !t.spawnActive(serve) {
		_ = raw.Close()
	}
}

// admitLink applies the limits for connections that have not authenticated yet, and blocks while there are too many. It
// returns the function that does the handshake and serves the link, or nil if it has refused the connection.
func (t *Tunnel) admitLink(raw net.Conn, relayed bool) (serve func()) {
	from := limit.SourceOf(raw.RemoteAddr())
	if !t.arrivals.Allow(from) {
		t.refuseLink(raw, refusedRate, errors.New("connections come too fast from this address"))
		return nil
	}

	endHandshake := t.handshakes.Enter(raw, from)
	return func() {
		l, reason, err := t.links.Accept(raw, relayed, endHandshake)
		if err != nil {
			t.refuseLink(raw, reason, err)
		} else if l != nil { // nil: it was a health check, or a client of the relay
			t.serveAuthenticated(l)
		}
	}
}

// serveAuthenticated serves a link after its handshake, until it is closed.
func (t *Tunnel) serveAuthenticated(l *link.Link) {
	defer func() { _ = l.Close() }()
	verdict, release := t.acquireLink(l)
	if release != nil {
		defer release()
	}

	t.links.Serve(l, verdict, func(ctx context.Context, stream *link.Stream) bool {
		return t.spawnActive(func() { t.serveStream(ctx, l, stream) })
	})
}

// acquireLink checks a link's cluster, and takes a slot for the link. It returns the verdict, the response that accepts or
// refuses the link as a whole. release is nil after a refusal.
func (t *Tunnel) acquireLink(l *link.Link) (verdict link.Response, release func()) {
	if err := t.checkMember(l); err != nil {
		t.reportRefusedLink(l, link.RefusedMember, err)
		return link.Response{Status: link.Refused, Reason: err.Error(), Denied: true, ClusterRefused: true}, nil
	}

	cluster, limits := l.Peer.Cluster, &t.cfg.Limits
	if !t.acceptedLinks.Enter(cluster, limits.LinksPerCluster, limits.Links) {
		err := fmt.Errorf("too many connections: at most %d, and %d of cluster %s", limits.Links, limits.LinksPerCluster, cluster)
		t.reportRefusedLink(l, link.RefusedLimit, err)
		return link.Response{Status: link.Refused, Reason: err.Error()}, nil
	}
	return link.Response{Status: link.Accepted}, func() { t.acceptedLinks.Leave(cluster) }
}

// checkMember refuses the link of a cluster outside the clusterset, which could make us buffer its streams.
func (t *Tunnel) checkMember(l *link.Link) error { return t.cfg.Gate.Admit(l.Peer.Cluster) }

// isNoLongerMember reports whether an open link would be refused now. Such a link is drained, so that its peer dials again,
// and gets either the reason or the cluster that has replaced this one.
func (t *Tunnel) isNoLongerMember(l *link.Link) bool { return t.checkMember(l) != nil }

// serveStream reads a stream's request, connects it to a server, and starts copying between them.
func (t *Tunnel) serveStream(ctx context.Context, l *link.Link, stream *link.Stream) {
	request, err := stream.ReadRequest()
	if err != nil {
		if errors.Is(err, link.ErrMessage) || errors.Is(err, link.ErrFrame) {
			t.reportRefusedLink(l, link.RefusedProtocol, err)
		}
		stream.Abort()
		return
	}
	if request.Drain { // the peer has no connection left on the link, and all its bytes have arrived
		l.Drained.Store(true)
		_ = l.Close()
		return
	}

	// The client's bytes arrive while the server is dialled. Charge them to the client, until the bridge takes over.
	cluster := l.Peer.Cluster
	pending := t.account.Buffer(t.ownerOf(cluster, request.Target), stream.Abort)
	defer pending.Close()
	stream.ChargeTo(pending)

	server, response := t.answer(ctx, l, stream, request)
	response.ClusterRefused = response.Status == link.Refused && t.isNoLongerMember(l)
	stream.Respond(response)
	if server == nil { // a refusal, or the answer to a probe
		_ = stream.Close()
		return
	}

	local := newSocketSide(server.Conn, request.UDP, t.metrics.dropCounter(request.Service, dropSend))
	b := &bridge{
		local: local, remote: stream, request: server.record.request, cluster: cluster, isDestinationCurrent: server.isCurrent,
	}
	untrack := t.track(b, directionIn, func(bool) { server.release() })
	b.start(t.spawnActive, untrack)
}

// answer returns the response to a request, and the server if one has accepted the connection.
func (t *Tunnel) answer(ctx context.Context, l *link.Link, stream *link.Stream, r link.Request) (*serverConn, link.Response) {
	ctx, cancel := stream.WhileOpen(ctx) // a reset of the stream cancels the dial
	defer cancel()

	if t.leaving.Err() != nil || l.IsStale() || t.isNoLongerMember(l) {
		return nil, link.Response{Status: link.Draining} // makes the peer try another link
	}
	if r.Probe {
		return nil, t.probeServers(ctx, l.Peer.Cluster, r)
	}

	server, err := t.dialServer(ctx, l.Peer.Cluster, r)
	if err != nil {
		return nil, t.refuseRequest(directionIn, l.Peer.Cluster, r.Target, err)
	}
	return server, server.acceptance()
}

// refuseLink closes a connection that has not become a link.
func (t *Tunnel) refuseLink(raw net.Conn, reason string, err error) {
	_ = raw.Close()
	t.reportRefusedLink(raw, reason, err)
}

// reportRefusedLink counts and logs a refusal, unless the tunnel has ended, which makes every handshake fail.
func (t *Tunnel) reportRefusedLink(c net.Conn, reason string, err error) {
	if t.ended.Err() != nil {
		return
	}
	t.metrics.refused.WithLabelValues(reason).Inc()
	t.log.Warn("connection refused", "from", addrOf(c.RemoteAddr()).Addr().String(), "reason", reason, "error", link.WithoutPorts(err))
}
