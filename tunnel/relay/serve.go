package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/limit"
	"github.com/isthmus-dns/isthmus/tunnel/relay/wire"
)

// This file handles one connection to the relay: it reads the request, admits the caller, and runs the request's handler.
// A handler either sends a positive response (sendAcceptance) and returns when the connection has ended, or returns an error,
// which becomes the refusal.
//
// A sibling is another replica of this relay. A replica forwards the requests that it cannot serve itself to its siblings.

// caller is an authenticated connection to the relay.
type caller struct {
	net.Conn           // the TCP connection
	secured  *tls.Conn // carries the request and the response
	tlsState tls.ConnectionState

	cluster     string // the cluster for which the request is made
	isForwarded bool   // a sibling makes the request, on behalf of that cluster
	isJoining   bool   // a watcher wants to replicate the service table, so its cluster need not be a member yet

	writeLock chan struct{} // capacity 1; held for each response, because health checks share a connection
}

// limitError is a refusal because of Limits.
type limitError struct{ error }

// unreachableError is the refusal of a request that was allowed, but whose target does not answer.
type unreachableError struct{ error }

var errLeaving = errors.New("this replica is shutting down")

// Serve handles a connection that has completed mutual TLS with Protocol, until it ends or ctx does. secured is the TLS
// connection, and raw the TCP connection below it. Serve closes raw, or passes it to Config.Accept.
func (s *Server) Serve(ctx context.Context, secured *tls.Conn, raw net.Conn) {
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	c := &caller{Conn: raw, secured: secured, tlsState: secured.ConnectionState(), writeLock: make(chan struct{}, 1)}
	id, err := trust.PeerID(c.tlsState)
	r := &wire.Request{}
	_ = raw.SetDeadline(time.Now().Add(requestTimeout))
	if err != nil || readMessage(secured, r) != nil {
		s.metrics.requests.WithLabelValues("unknown", resultRefused).Inc()
		_ = raw.Close()
		return
	}
	_ = raw.SetDeadline(time.Time{})

	// With "link", a remote relay brings a connection for the local tunnel. That needs no admission: the connection starts
	// its own mutual TLS, so it gets no more than it would at the tunnel's port.
	if r.GetLink() {
		c.respond(&wire.Response{})
		s.Accept(raw) // Config.Accept: the tunnel owns the connection now
		return
	}
	defer raw.Close()

	c.cluster = id.Cluster
	c.isJoining = r.GetWatcher() && id.Role == trust.Watcher

	// A forwarded request names the cluster that has made it. That name is believed only if it comes from the local cluster.
	namesOriginalCaller := discovery.ValidLabel(r.GetCaller()) == nil
	if namesOriginalCaller && id.Cluster == s.cluster {
		c.cluster = r.GetCaller()
		c.isForwarded = true
	}

	release, err := s.admit(c)
	if err != nil {
		s.refuse(c, r, err)
		return
	}
	defer release()

	if err := s.dispatch(ctx, c, r); err != nil {
		s.refuse(c, r, err)
	}
}

// admit authorizes a caller, and counts it against the limits: per cluster, per source address, and in total. It also registers
// the caller in s.callers, so that Server.Run can cut it off later. release undoes the counting and the registration.
func (s *Server) admit(c *caller) (release func(), err error) {
	if err := s.authorize(c); err != nil {
		return nil, err
	}

	source := limit.SourceOf(c.RemoteAddr())
	if !s.clusters.Enter(c.cluster, s.Limits.PerCluster, s.Limits.Connections) {
		return nil, s.tooManyConnections()
	}
	if !s.sources.Enter(source, s.Limits.PerSource, s.Limits.Connections) {
		s.clusters.Leave(c.cluster)
		return nil, limitError{fmt.Errorf("too many connections from one address: at most %d", s.Limits.PerSource)}
	}

	s.mu.Lock()
	s.callers[c] = struct{}{}
	s.mu.Unlock()
	release = func() {
		s.sources.Leave(source)
		s.clusters.Leave(c.cluster)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.callers, c)
	}

	// Run cuts off only registered callers. So check the certificate again, in case it was revoked since the handshake.
	if err := s.Identity.Trusts(c.tlsState); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// authorize returns an error unless the local cluster is a relay, and the caller may use it.
func (s *Server) authorize(c *caller) error {
	if err := s.Directory.Relays(); err != nil {
		return err
	}
	if c.isJoining || c.cluster == s.cluster {
		return nil
	}
	return s.Directory.Admit(c.cluster)
}

func (s *Server) tooManyConnections() error {
	return limitError{fmt.Errorf("too many connections: at most %d, and %d of one cluster", s.Limits.Connections, s.Limits.PerCluster)}
}

// dispatch runs the handler of a request.
func (s *Server) dispatch(ctx context.Context, c *caller, r *wire.Request) error {
	// A cluster can be replaced by a new one with the same name, which has another incarnation. Refuse a request that is meant
	// for another incarnation of this relay. A private cluster's watcher is exempt, because it may have no other source from
	// which to learn that its relay was replaced.
	wanted := discovery.Incarnation{UID: r.GetRelayUid(), Instance: r.GetRelayInstance()}
	if !r.GetWatcher() && wanted.Contradicts(s.IncarnationOf.get(s.cluster)) {
		return errors.New("another cluster of this name answers: point the address to the one that has the name now")
	}

	switch r.GetOperation().(type) {
	case *wire.Request_Connect:
		return s.serveConnect(ctx, c, r)
	case *wire.Request_Attach:
		return s.serveAttachment(c, r)
	case *wire.Request_Answer:
		return s.serveAnswer(ctx, c, r)
	case *wire.Request_Check:
		if r.GetCheckId() != 0 { // further checks will follow on the connection
			return s.serveSharedChecks(ctx, c, r)
		}
		return s.serveCheck(ctx, c, r)
	case *wire.Request_Watcher:
		return s.serveWatcher(ctx, c, r)
	case *wire.Request_Leave:
		return s.serveLeave(c, r)
	}
	return errors.New("unknown request: upgrade the relay")
}

// serveWatcher connects a private cluster's watcher to a local one, until either ends or this replica shuts down.
func (s *Server) serveWatcher(ctx context.Context, c *caller, r *wire.Request) error {
	switch {
	case !c.isJoining:
		return errors.New("only watchers may connect to watchers")
	case s.leaving.Err() != nil:
		return errLeaving
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	watcher, err := s.Watcher(ctx)
	if err != nil {
		s.Logger.Warn("local watchers not reached", "error", err)
		return unreachableError{errors.New("its watchers do not answer")}
	}

	defer context.AfterFunc(s.leaving, func() { _ = c.Close() })()
	s.sendAcceptance(c, r)
	s.splice(c, watcher)
	return nil
}

// serveLeave passes the announcement of a sibling's shutdown on to the attached private clusters.
func (s *Server) serveLeave(c *caller, r *wire.Request) error {
	id, err := trust.PeerID(c.tlsState)
	isSibling := err == nil && requireTunnelOf(s.cluster)(id) == nil
	if !isSibling || c.isForwarded {
		return errors.New("only replicas of the relay may announce a shutdown")
	}
	s.signalLeaving()
	s.sendAcceptance(c, r)
	return nil
}

// sendAcceptance counts a request, and sends a positive response, which repeats the ID of a check. If sending fails, so does
// the next use of the connection.
func (s *Server) sendAcceptance(c *caller, r *wire.Request) {
	s.countRequest(c, r, resultOK)
	c.respond(&wire.Response{CheckId: r.GetCheckId()})
}

// refuse counts and logs a refused request, and sends err as a negative response.
func (s *Server) refuse(c *caller, r *wire.Request, err error) {
	result := resultRefused
	switch {
	case errors.As(err, new(limitError)):
		result = resultLimit
	case errors.As(err, new(unreachableError)):
		result = resultUnreachable
	}
	s.countRequest(c, r, result)

	// Checks are too frequent to log, and a sibling that forwards a request expects most replicas to refuse it.
	if !c.isForwarded && r.GetCheck() == "" {
		s.Logger.Warn("relay request refused", "cluster", c.cluster, "request", operationOf(r), "error", err)
	}
	c.respond(&wire.Response{CheckId: r.GetCheckId(), Refusal: fmt.Sprintf("%.200s", err.Error())})
}

func (s *Server) countRequest(c *caller, r *wire.Request, result string) {
	if !c.isForwarded { // the sibling counts a forwarded request
		s.metrics.requests.WithLabelValues(operationOf(r), result).Inc()
	}
}

// respond sends a response, and closes the connection if that fails.
func (c *caller) respond(response *wire.Response) {
	c.writeLock <- struct{}{}
	defer func() { <-c.writeLock }()

	_ = c.SetWriteDeadline(time.Now().Add(requestTimeout))
	if writeMessage(c.secured, response) != nil {
		_ = c.Close()
	}
	_ = c.SetWriteDeadline(time.Time{})
}
