package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

const (
	// sharedPerCluster bounds the shared links from one cluster: 16 from each of 32 tunnel Pods.
	sharedPerCluster = 512
	// openingPerCluster bounds its streams that have no server yet, each of which may buffer 256 KiB.
	openingPerCluster = 2 * openBacklog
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
		if l := t.authenticate(raw, leave); l != nil {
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

// authenticate does the TLS handshake. It returns nil if it has refused the connection, or if that was one for Config.Relays and has ended.
func (t *Tunnel) authenticate(raw net.Conn, leave func() (evicted bool)) *link {
	changed := t.cfg.Identity.Changed()
	cfg := t.cfg.Identity.Server(t.checkClient, t.cfg.Protocols...)
	cfg.DynamicRecordSizingDisabled = true // writeRecords chooses the size
	cfg.GetConfigForClient = t.relayConfig
	below := &records{Conn: raw}
	conn := tls.Server(below, cfg)
	ctx, cancel := context.WithTimeout(t.ended, t.cfg.Limits.HandshakeTimeout)
	err := conn.HandshakeContext(ctx)
	cancel()
	var id trust.ID
	if err == nil {
		id, err = trust.PeerID(conn.ConnectionState())
	}
	var untrusted *trust.RefusedError
	switch protocol := conn.ConnectionState().NegotiatedProtocol; {
	case leave():
		t.refuseLink(raw, refusedLimit, errors.New("too many connections that have not authenticated"))
	case !below.used && !errors.Is(err, context.DeadlineExceeded),
		errors.As(err, &untrusted) && untrusted.Reason == trust.ReasonNoCertificate && protocol == "":
		_ = raw.Close() // a health check of a remote cluster or a load balancer
	case untrusted != nil:
		t.refuseLink(raw, string(untrusted.Reason), err)
	case err != nil:
		t.refuseLink(raw, refusedTLS, err)
	case protocol == "":
		t.refuseLink(raw, refusedProtocol, fmt.Errorf("connection without one of the ALPN protocols %v", t.cfg.Protocols))
	case t.cfg.Relays != nil && protocol == t.cfg.Relays.Protocol():
		t.cfg.Relays.Serve(t.ended, conn, raw)
	default:
		return t.track(conn, directionIn, Peer{Cluster: id.Cluster}, changed)
	}
	return nil
}

// relayConfig returns the TLS configuration for a client of Config.Relays, and nil for others.
func (t *Tunnel) relayConfig(hello *tls.ClientHelloInfo) (cfg *tls.Config, _ error) {
	if r := t.cfg.Relays; r != nil && slices.Contains(hello.SupportedProtos, r.Protocol()) {
		cfg = t.cfg.Identity.Server(checkRole, r.Protocol())
	}
	return cfg, nil
}

// checkClient also refuses the local cluster's name: its clients are exempt from restrictions, and never arrive by TLS.
func (t *Tunnel) checkClient(id trust.ID) error {
	if id.Cluster == t.id.Cluster {
		return errors.New("want a remote cluster, got the name of this one")
	}
	return checkRole(id)
}

func (t *Tunnel) refuseLink(raw net.Conn, reason string, err error) {
	_ = raw.Close()
	t.countRefusal(raw, reason, err)
}

func (t *Tunnel) countRefusal(c net.Conn, reason string, err error) {
	if t.ended.Err() == nil {
		t.metrics.refused.WithLabelValues(reason).Inc()
		t.log.Warn("connection refused", "from", addrOf(c.RemoteAddr()).Addr().String(), "reason", reason, "error", withoutPorts(err))
	}
}

// serve serves an authenticated link until it is closed.
func (t *Tunnel) serve(l *link) {
	defer func() { _ = l.Close() }()
	cluster, limits := l.peer.Cluster, &t.cfg.Limits
	count, perCluster := &t.sharedLinks, min(limits.LinksPerCluster, sharedPerCluster)
	if l.protocol() == Proto {
		count, perCluster = &t.v1Links, limits.LinksPerCluster
	}
	verdict := response{status: accepted}
	if count.Enter(cluster, perCluster, limits.Links) {
		defer count.Leave(cluster)
	} else {
		err := fmt.Errorf("too many connections: at most %d, and %d of cluster %s", limits.Links, perCluster, cluster)
		t.countRefusal(l, refusedLimit, err)
		verdict = response{status: refused, reason: err.Error()}
	}
	if l.protocol() == Proto {
		t.serveV1(newV1Link(l), verdict)
		return
	}
	_ = l.SetWriteDeadline(time.Now().Add(failoverTimeout))
	if _, err := l.Write(verdict.frame()); err != nil || verdict.status != accepted {
		return
	}
	if s, err := t.newSession(l, yamux.Server); err == nil {
		t.serveStreams(s)
	}
}

// serveStreams accepts the streams of a shared link until it is closed.
func (t *Tunnel) serveStreams(s *session) {
	ctx, cancel := context.WithCancel(t.ended) // ends the dials for its streams
	defer cancel()
	drain := sync.OnceFunc(func() { t.spawn(func() { s.sendDrain(ctx) }) })
	defer context.AfterFunc(t.leaving, drain)()
	t.spawn(func() {
		s.supervise(func() {
			if s.isStale() {
				drain()
			}
		})
	})
	for {
		stream, err := s.mux.AcceptStream()
		if err != nil {
			return
		}
		remote := streamSide{stream}
		if !t.opening.Enter(s.peer.Cluster, openingPerCluster, t.cfg.Limits.Links) {
			err := &limitError{refusedConnections, "too many connections are waiting for their servers"}
			respond(remote, t.refuseRequest(directionIn, s.peer.Cluster, Target{}, err))
			continue
		}
		if !t.goCounted(func() { t.serveStream(ctx, s, remote) }) {
			return
		}
	}
}

// serveStream connects a stream to its server, and carries it.
func (t *Tunnel) serveStream(ctx context.Context, s *session, remote streamSide) {
	cluster := s.peer.Cluster
	to, server := t.answerStream(ctx, s, remote)
	t.opening.Leave(cluster)
	if server == nil {
		return
	}
	r := &bridge{local: newSocketSide(server.Conn, to.UDP, t.metrics.dropper(to.Service, dropSend)), remote: remote, to: to, cluster: cluster}
	if to.UDP {
		r.isCurrent = server.isCurrent
	}
	t.carry(r, directionIn, client{cluster: cluster}, func(bool) { server.release() })
}

// answerStream reads a stream's request, and responds. Without a server, it has closed the stream.
func (t *Tunnel) answerStream(ctx context.Context, s *session, remote streamSide) (Target, *server) {
	_ = remote.stream.SetReadDeadline(time.Now().Add(deadAfter))
	r, err := readMessage(remote, parseRequest)
	_ = remote.stream.SetReadDeadline(time.Time{})
	switch {
	case errors.Is(err, errMessage), errors.Is(err, errFrame):
		t.countRefusal(s, refusedProtocol, err)
		remote.abort()
	case err != nil:
		remote.abort()
	case r.drain:
		_ = s.Close()
	case t.leaving.Err() != nil || s.isStale():
		respond(remote, response{status: draining})
	case r.probe:
		respond(remote, t.probeServers(ctx, s.peer.Cluster, r))
	default:
		server, err := t.dialServer(ctx, s.peer.Cluster, r)
		if err == nil {
			_, _ = remote.stream.Write(server.response().frame()) // the bridge meets the same error
			return r.Target, server
		}
		respond(remote, t.refuseRequest(directionIn, s.peer.Cluster, r.Target, err))
	}
	return Target{}, nil
}

// respond sends a final response, and closes the stream.
func respond(remote streamSide, r response) {
	_, _ = remote.stream.Write(r.frame())
	remote.close()
}
