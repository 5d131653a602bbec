package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/linkv1"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// sharedPerCluster bounds the shared links from one cluster: 16 from each of 32 tunnel Pods.
const sharedPerCluster = 512

// admit lets in a connection to the port. It waits if too many have not authenticated yet.
func (t *Tunnel) admit(raw net.Conn, relayed bool) (serve func()) {
	from := limit.SourceOf(raw.RemoteAddr())
	if !t.arrivals.Allow(from) {
		t.refuseLink(raw, refusedRate, errors.New("connections come too fast from this address"))
		return nil
	}
	leave := t.halfOpen.Enter(raw, from)
	return func() {
		if l, reason, err := t.links.Accept(raw, relayed, leave); err != nil {
			t.refuseLink(raw, reason, err)
		} else if l != nil {
			t.serve(l)
		}
	}
}

// ServeLink takes over a connection from a remote tunnel that has arrived through a relay instead of the port.
func (t *Tunnel) ServeLink(raw net.Conn) {
	if serve := t.admit(raw, true); serve != nil && !t.goCounted(serve) {
		_ = raw.Close()
	}
}

func (t *Tunnel) refuseLink(raw net.Conn, reason string, err error) {
	_ = raw.Close()
	t.countRefusal(raw, reason, err)
}

func (t *Tunnel) countRefusal(c net.Conn, reason string, err error) {
	if t.ended.Err() == nil {
		t.metrics.refused.WithLabelValues(reason).Inc()
		t.log.Warn("connection refused", "from", addrOf(c.RemoteAddr()).Addr().String(), "reason", reason, "error", link.WithoutPorts(err))
	}
}

// serve serves an authenticated link until it is closed.
func (t *Tunnel) serve(l *link.Link) {
	defer func() { _ = l.Close() }()
	cluster, limits := l.Peer.Cluster, &t.cfg.Limits
	count, perCluster := &t.sharedLinks, min(limits.LinksPerCluster, sharedPerCluster)
	if l.Protocol() == Proto {
		count, perCluster = &t.v1Links, limits.LinksPerCluster
	}
	verdict := link.Response{Status: link.Accepted}
	if err := t.checkMember(l); err != nil {
		t.countRefusal(l, link.RefusedMember, err)
		verdict = link.Response{Status: link.Refused, Reason: err.Error(), Denied: true}
	} else if count.Enter(cluster, perCluster, limits.Links) {
		defer count.Leave(cluster)
	} else {
		err := fmt.Errorf("too many connections: at most %d, and %d of cluster %s", limits.Links, perCluster, cluster)
		t.countRefusal(l, link.RefusedLimit, err)
		verdict = link.Response{Status: link.Refused, Reason: err.Error()}
	}
	if l.Protocol() == Proto {
		t.serveV1(linkv1.NewLink(l), verdict)
		return
	}
	t.links.Serve(l, verdict, func(ctx context.Context, remote *link.Stream) bool {
		return t.goCounted(func() { t.serveStream(ctx, l, remote) })
	})
}

// checkMember refuses a shared link of a stranger, which could make us buffer its streams. Protocol 1 buffers nothing.
func (t *Tunnel) checkMember(l *link.Link) error {
	if g, ok := t.cfg.Gate.(MemberGate); ok && l.Protocol() == ProtoShared {
		return g.Admit(l.Peer.Cluster)
	}
	return nil
}

// isRefused reports whether an open link would be refused now. Its peer should dial again, and so get the reason or our successor.
func (t *Tunnel) isRefused(l *link.Link) bool { return t.checkMember(l) != nil }

// serveStream reads a stream's request, connects it to its server, and carries it.
func (t *Tunnel) serveStream(ctx context.Context, l *link.Link, remote *link.Stream) {
	request, err := remote.ReadRequest()
	switch {
	case err != nil:
		if errors.Is(err, link.ErrMessage) || errors.Is(err, link.ErrFrame) {
			t.countRefusal(l, link.RefusedProtocol, err)
		}
		remote.Abort()
		return
	case request.Drain:
		l.Drained.Store(true)
		_ = l.Close()
		return
	}
	cluster := l.Peer.Cluster
	pending := t.account.Buffer(t.ownerOf(cluster, request.Target), remote.Abort)
	defer pending.Close()
	remote.ChargeTo(pending)
	server, answer := t.answer(ctx, l, remote, request)
	if remote.Respond(answer); server == nil {
		_ = remote.Close()
		return
	}
	to := server.to
	r := &bridge{local: newSocketSide(server.Conn, to.UDP, t.metrics.dropper(to.Service, dropSend)), remote: remote, to: to, cluster: cluster, isCurrent: server.isCurrent}
	r.start(t.goCounted, t.track(r, directionIn, func(bool) { server.release() }))
}

// answer returns the response to a request, and its server if that has accepted. A reset of the stream cancels the dial.
func (t *Tunnel) answer(ctx context.Context, l *link.Link, remote *link.Stream, r link.Request) (*server, link.Response) {
	ctx, cancel := remote.WhileOpen(ctx)
	defer cancel()
	switch {
	case t.leaving.Err() != nil || l.IsStale() || t.isRefused(l):
		return nil, link.Response{Status: link.Draining}
	case r.Probe:
		return nil, t.probeServers(ctx, l.Peer.Cluster, r)
	}
	server, err := t.dialServer(ctx, l.Peer.Cluster, r)
	if err != nil {
		return nil, t.refuseRequest(directionIn, l.Peer.Cluster, r.Target, err)
	}
	return server, server.acceptance()
}

// serveV1 connects the requests of a link of protocol 1 to their servers, and carries them.
func (t *Tunnel) serveV1(l *linkv1.Link, verdict link.Response) {
	if err := l.Serve(verdict, func() bool { return t.leaving.Err() != nil }, func(r link.Request) bool {
		s, err := t.dialServer(t.ended, l.Peer.Cluster, r)
		if err != nil {
			return l.Respond(t.refuseRequest(directionIn, l.Peer.Cluster, r.Target, err))
		}
		defer s.release()
		if !l.Respond(s.acceptance()) {
			socket.Reset(s.Conn)
			return false
		}
		return t.carryV1(l, s.Conn, r, directionIn)
	}); err != nil {
		t.countRefusal(l, link.RefusedProtocol, err)
	}
}
