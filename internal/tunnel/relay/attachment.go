package relay

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

var errUnknown = errors.New("no replica knows it")

// attachment is the connection on which a private cluster's tunnel waits for dial-back requests.
type attachment struct {
	*caller
	began    time.Time
	quiet    bool          // as in the request
	tokens   chan []byte   // of dial-backs
	leaving  chan struct{} // capacity 1: a replica is leaving
	lastPong atomic.Int64  // since began
	rtt      atomic.Int64
	ended    context.Context
	// incarnation is nil until the tunnel has named it, which an older release never does.
	incarnation atomic.Pointer[discovery.Incarnation]
}

func (a *attachment) roundTrip() time.Duration { return time.Duration(a.rtt.Load()) }

// pongTimeout returns the longest time between two pongs, if one may be late by that much.
func (a *attachment) pongTimeout(late time.Duration) time.Duration {
	return pingIntervalFor(a.quiet) + late + 2*a.roundTrip()
}

// dialBack waits for a private cluster's answer.
type dialBack struct {
	cluster  string
	answered chan net.Conn
	gone     <-chan struct{} // the caller has given up
}

func (s *Server) serveAttachment(c *caller, r *wire.Request) error {
	switch addrs, err := s.Directory.Locate(c.cluster, c.cluster); {
	case err != nil:
		return err
	case len(addrs) > 0 || c.forwarded:
		return fmt.Errorf("%s is not a private cluster", c.cluster)
	case s.leaving.Err() != nil:
		return errLeaving
	}
	ctx, cancel := context.WithCancel(s.leaving)
	defer cancel()
	a := &attachment{caller: c, began: time.Now(), quiet: r.GetQuiet(), tokens: make(chan []byte), leaving: make(chan struct{}, 1), ended: ctx}
	if !s.add(a) {
		return limitError{fmt.Errorf("too many tunnels of one cluster: at most %d", s.Limits.Attachments)}
	}
	defer s.remove(a)
	s.accept(c, r)
	go func() {
		defer cancel()
		a.readPongs()
	}()
	a.writeSignals(ctx)
	return nil
}

func (s *Server) add(a *attachment) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.attachments[a.cluster]) >= s.Limits.Attachments {
		return false
	}
	s.attachments[a.cluster] = append(s.attachments[a.cluster], a)
	s.metrics.attachments.WithLabelValues(a.cluster).Inc()
	return true
}

func (s *Server) remove(a *attachment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.metrics.attachments.WithLabelValues(a.cluster).Dec()
	s.attachments[a.cluster] = slices.DeleteFunc(s.attachments[a.cluster], func(other *attachment) bool { return other == a })
	if len(s.attachments[a.cluster]) == 0 {
		delete(s.attachments, a.cluster)
	}
}

// attached returns a cluster's attachments that answer pings, in random order. It omits those of another cluster of the same name,
// which stay open because the name may move there.
func (s *Server) attached(cluster string) []*attachment {
	s.mu.Lock()
	all := slices.Clone(s.attachments[cluster])
	s.mu.Unlock()
	mathrand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	current := s.IncarnationOf.get(cluster)
	return slices.DeleteFunc(all, func(a *attachment) bool {
		if named := a.incarnation.Load(); named != nil && named.Contradicts(current) {
			return true
		}
		return time.Since(a.began)-time.Duration(a.lastPong.Load()) > a.pongTimeout(staleAfter)
	})
}

func (a *attachment) writeSignals(ctx context.Context) {
	tick := time.NewTicker(pingIntervalFor(a.quiet))
	defer tick.Stop()
	for signal := (&wire.Signal{}); ; {
		signal.Ping = int64(time.Since(a.began))
		_ = a.SetWriteDeadline(time.Now().Add(detachAfter))
		if writeMessage(a.secured, signal) != nil {
			return
		}
		signal.Reset()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-a.leaving:
			signal.Leaving = true
		case signal.DialBack = <-a.tokens:
		}
	}
}

func (a *attachment) readPongs() {
	for pongs := time.Duration(0); pongs <= time.Since(a.began)/pingIntervalFor(a.quiet)+1; pongs++ { // more than pings would be a flood
		signal := &wire.Signal{}
		_ = a.SetReadDeadline(time.Now().Add(a.pongTimeout(detachAfter)))
		if readMessage(a.secured, signal) != nil {
			return
		}
		if signal.GetUid() != "" {
			a.incarnation.Store(&discovery.Incarnation{UID: signal.GetUid(), Instance: signal.GetInstance()})
		}
		now := time.Since(a.began)
		a.lastPong.Store(int64(now))
		a.rtt.Store(int64(min(max(now-time.Duration(signal.GetPing()), 0), maxRoundTrip)))
	}
}

// requestDialBack asks an attached tunnel for a new connection, and waits for it.
func (s *Server) requestDialBack(ctx context.Context, a *attachment, cluster string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	// The tunnel may be dead, or have moved to another replica with its answer under way.
	defer context.AfterFunc(a.ended, func() { time.AfterFunc(requestTimeout+2*a.roundTrip(), cancel) })()
	token, waiting := rand.Text(), &dialBack{cluster: cluster, answered: make(chan net.Conn), gone: ctx.Done()}
	s.mu.Lock()
	s.dialBacks[token] = waiting
	s.mu.Unlock()
	defer s.takeDialBack(token, cluster)
	for tokens := a.tokens; ; tokens = nil {
		select {
		case tokens <- []byte(token):
		case conn := <-waiting.answered:
			return conn, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// takeDialBack removes and returns the dial-back that a cluster may answer with a token, or nil.
func (s *Server) takeDialBack(token, cluster string) *dialBack {
	s.mu.Lock()
	defer s.mu.Unlock()
	waiting := s.dialBacks[token]
	if waiting == nil || waiting.cluster != cluster {
		return nil
	}
	delete(s.dialBacks, token)
	return waiting
}

// serveAnswer gives a connection to the request that waits for it, here or at a sibling, and returns when it is closed.
func (s *Server) serveAnswer(ctx context.Context, c *caller, r *wire.Request) error {
	waiting := s.takeDialBack(string(r.GetAnswer()), c.cluster)
	if waiting == nil {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		sibling, err := s.askSiblings(ctx, c, &wire.Request{Operation: r.GetOperation()})
		if err != nil {
			return unreachableError{errors.New("no request waits for this answer")}
		}
		s.accept(c, r)
		copyBoth(c.Conn, sibling.Conn, func(int) {})
		return nil
	}
	s.accept(c, r)
	lent := &lentConn{Conn: c.Conn, closed: make(chan struct{})}
	select {
	case waiting.answered <- lent:
		<-lent.closed
	case <-waiting.gone:
	}
	return nil
}

// lentConn tells its owner when it is closed.
type lentConn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

// NetConn returns the connection below, as that of tls.Conn does.
func (c *lentConn) NetConn() net.Conn { return c.Conn }

func (c *lentConn) Close() error {
	defer c.once.Do(func() { close(c.closed) }) // afterwards, or the owner may close it first
	return c.Conn.Close()
}
