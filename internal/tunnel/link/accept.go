package link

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

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// The reasons for which Accept refuses a connection, beside those of trust.Reason.
const (
	RefusedLimit    = "limit"    // too many connections of all or of one cluster, or of strangers
	RefusedTLS      = "tls"      // no TLS, or it broke off, or it took too long
	RefusedProtocol = "protocol" // another protocol, or it was violated
	RefusedMember   = "member"   // its cluster has not joined the clusterset, or was retired
)

// Accept does the TLS handshake, and then calls leave. It returns a link, or why the caller must close the connection. It returns
// neither after a health check, or when a connection for Config.Relays has ended.
func (set *Set) Accept(raw net.Conn, relayed bool, leave func() (evicted bool)) (_ *Link, reason string, _ error) {
	changed := set.Identity.Changed()
	cfg := set.Identity.Server(set.checkClient, set.Protocols...)
	cfg.DynamicRecordSizingDisabled = true // WriteRecords chooses the size
	cfg.GetConfigForClient = set.relayConfig
	below := &records{Conn: raw}
	conn := tls.Server(below, cfg)
	ctx, cancel := context.WithTimeout(set.Ended, set.HandshakeTimeout)
	err := conn.HandshakeContext(ctx)
	cancel()
	var id trust.ID
	if err == nil {
		id, err = trust.PeerID(conn.ConnectionState())
	}
	var untrusted *trust.RefusedError
	switch protocol := conn.ConnectionState().NegotiatedProtocol; {
	case leave():
		return nil, RefusedLimit, errors.New("too many connections that have not authenticated")
	case !below.used && !errors.Is(err, context.DeadlineExceeded),
		errors.As(err, &untrusted) && untrusted.Reason == trust.ReasonNoCertificate && protocol == "":
		_ = raw.Close() // a health check of a remote cluster or a load balancer
	case untrusted != nil:
		return nil, string(untrusted.Reason), err
	case err != nil:
		return nil, RefusedTLS, err
	case protocol == "":
		return nil, RefusedProtocol, fmt.Errorf("connection without one of the ALPN protocols %v", set.Protocols)
	case set.Relays != nil && protocol == set.Relays.Protocol():
		set.Relays.Serve(set.Ended, conn, raw)
	default:
		return set.track(conn, "in", Peer{Cluster: id.Cluster}, relayed, changed), "", nil
	}
	return nil, "", nil
}

// relayConfig returns the TLS configuration for a client of Config.Relays, and nil for others.
func (set *Set) relayConfig(hello *tls.ClientHelloInfo) (cfg *tls.Config, _ error) {
	if r := set.Relays; r != nil && slices.Contains(hello.SupportedProtos, r.Protocol()) {
		cfg = set.Identity.Server(checkRole, r.Protocol())
	}
	return cfg, nil
}

// checkClient also refuses the local cluster's name: its clients are exempt from restrictions, and never arrive by TLS.
func (set *Set) checkClient(id trust.ID) error {
	if id.Cluster == set.Identity.ID().Cluster {
		return errors.New("want a remote cluster, got the name of this one")
	}
	return checkRole(id)
}

// Serve sends an accepted link of protocol 2 its verdict. Then it passes each stream to handle, which must not wait, until that
// returns false or the link is closed. The context ends with the link.
func (set *Set) Serve(l *Link, verdict Response, handle func(context.Context, *Stream) bool) {
	verdict.Incarnation = set.IncarnationOf(set.Identity.ID().Cluster)
	_ = l.SetWriteDeadline(time.Now().Add(FailoverTimeout))
	if _, err := l.Write(verdict.Frame()); err != nil || verdict.Status != Accepted {
		return
	}
	s, err := set.newSession(l, 0, yamux.Server)
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(set.Ended)
	defer cancel()
	drain := sync.OnceFunc(func() { set.Spawn(func() { s.sendDrain(ctx) }) })
	defer context.AfterFunc(set.Leaving, drain)()
	if !set.Spawn(func() {
		var carried int // streams at the last heartbeat: they end before the link does
		defer func() {
			if carried > 0 && !l.Drained.Load() && set.Ended.Err() == nil {
				set.Log.Warn(linkLost, "cluster", l.Peer.Cluster, "connections", carried, "age", s.now().Round(time.Second).String())
			}
		}()
		s.supervise(func(moved int64) bool {
			s.mu.Lock()
			carried = len(s.streams)
			s.mu.Unlock()
			if s.IsStale() {
				drain()
			}
			return moved >= bulkRate // the dialing end keeps the link alive, and only windows need the round-trip time here
		})
	}) {
		s.shutDown()
	}
	for {
		if stream, err := s.accept(); err != nil || !handle(ctx, stream) {
			return
		}
	}
}

// ReadRequest reads the first message of a stream that the peer has opened.
func (s *Stream) ReadRequest() (Request, error) {
	_ = s.raw.SetReadDeadline(time.Now().Add(deadAfter))
	defer func() { _ = s.raw.SetReadDeadline(time.Time{}) }()
	return readMessage(s, ParseRequest)
}

// Respond sends the response. If that fails, so does the next use of the stream.
func (s *Stream) Respond(r Response) { _, _ = s.Write(r.Frame()) }
