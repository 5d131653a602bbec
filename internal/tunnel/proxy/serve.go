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

const (
	// sharedPerCluster bounds the shared links from one cluster: 16 from each of 32 tunnel Pods.
	sharedPerCluster = 512
	// openingPerCluster bounds its streams that have no server yet, each of which may buffer 256 KiB.
	openingPerCluster = 2 * link.OpenBacklog
)

// admit lets in a connection to the port. It waits if too many have not authenticated yet.
func (t *Tunnel) admit(raw net.Conn) (serve func()) {
	from := limit.SourceOf(raw.RemoteAddr())
	if !t.arrivals.Allow(from) {
		t.refuseLink(raw, refusedRate, errors.New("connections come too fast from this address"))
		return nil
	}
	leave := t.halfOpen.Enter(raw, from)
	return func() {
		if l, reason, err := t.links.Accept(raw, leave); err != nil {
			t.refuseLink(raw, reason, err)
		} else if l != nil {
			t.serve(l)
		}
	}
}

// ServeLink takes over a connection from a remote tunnel that has arrived through a relay instead of the port.
func (t *Tunnel) ServeLink(raw net.Conn) {
	if serve := t.admit(raw); serve != nil && !t.goCounted(serve) {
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
	if count.Enter(cluster, perCluster, limits.Links) {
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
	t.links.Serve(l, verdict, func(ctx context.Context, remote link.Stream) bool {
		if !t.opening.Enter(cluster, openingPerCluster, limits.Links) {
			err := &limitError{refusedConnections, "too many connections are waiting for their servers"}
			remote.Respond(t.refuseRequest(directionIn, cluster, Target{}, err))
			_ = remote.Close()
			return true
		}
		return t.goCounted(func() { t.serveStream(ctx, l, remote) })
	})
}

// serveStream connects a stream to its server, and carries it.
func (t *Tunnel) serveStream(ctx context.Context, l *link.Link, remote link.Stream) {
	cluster := l.Peer.Cluster
	server := t.answerStream(ctx, l, remote)
	t.opening.Leave(cluster)
	if server == nil {
		return
	}
	to := server.to
	r := &bridge{local: newSocketSide(server.Conn, to.UDP, t.metrics.dropper(to.Service, dropSend)), remote: remote, to: to, cluster: cluster, isCurrent: server.isCurrent}
	r.start(t.goCounted, t.track(r, directionIn, client{cluster: cluster}, func(bool) { server.release() }))
}

// answerStream reads a stream's request, and responds. Without a server, it has closed the stream.
func (t *Tunnel) answerStream(ctx context.Context, l *link.Link, remote link.Stream) *server {
	r, err := remote.ReadRequest()
	if err != nil {
		if errors.Is(err, link.ErrMessage) || errors.Is(err, link.ErrFrame) {
			t.countRefusal(l, link.RefusedProtocol, err)
		}
		remote.Abort()
		return nil
	}
	switch {
	case r.Drain:
		_ = l.Close()
		return nil
	case t.leaving.Err() != nil || l.IsStale():
		remote.Respond(link.Response{Status: link.Draining})
	case r.Probe:
		remote.Respond(t.probeServers(ctx, l.Peer.Cluster, r))
	default:
		server, err := t.dialServer(ctx, l.Peer.Cluster, r)
		if err == nil {
			remote.Respond(server.acceptance())
			return server
		}
		remote.Respond(t.refuseRequest(directionIn, l.Peer.Cluster, r.Target, err))
	}
	_ = remote.Close()
	return nil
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
