package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

const (
	// checkKeepalive is the longest silence on a connection for checks. Load balancers close idle ones after as little as 10 s.
	checkKeepalive = 7 * time.Second
	// checkPingTimeout, plus two round trips, is short enough to replace a frozen connection before the next check fails, too.
	checkPingTimeout = time.Second
	// checkIdle closes a connection that no check needs, or whose address is no longer published. A relay that keeps none open is
	// asked again after that time.
	checkIdle = time.Minute
	// checkAge is when a connection is replaced: an old one hides that a proxy or firewall allows no new ones.
	checkAge = 150 * time.Second
)

// Checker does health checks through relays, on one open connection to each.
type Checker struct {
	client  *Client
	stopped context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	mu    sync.Mutex // also guards the fields of each checkConn that say so
	conns map[relayKey]*checkConn
}

// relayKey keeps a relay's connection from its successor.
type relayKey struct {
	name        string
	incarnation discovery.Incarnation
}

func keyOf(hops []Hop) relayKey { return relayKey{hops[0].Relay, hops[0].Incarnation} }

// checkConn is a connection for checks. It is opened in the background, because that may take longer than a check may.
type checkConn struct {
	*accepted               // nil if err is set
	err       error         // why it could not be opened
	opened    chan struct{} // closed when those two are set
	ended     context.Context
	writing   chan struct{} // capacity 1: a lock
	suspect   chan struct{} // capacity 1: a check has timed out

	// Guarded by Checker.mu:
	lastID     uint32
	pending    map[uint32]chan *wire.Response
	used, sent time.Time
	rtt        time.Duration
}

var errCheckConnLost = errors.New("connection lost")

// NewChecker makes a Checker. Run it while it is used.
func NewChecker(client *Client) *Checker {
	k := &Checker{client: client, conns: map[relayKey]*checkConn{}}
	k.stopped, k.stop = context.WithCancel(context.Background())
	return k
}

// Run closes all connections when ctx ends.
func (k *Checker) Run(ctx context.Context) error {
	<-ctx.Done()
	k.mu.Lock()
	k.stop()
	k.mu.Unlock()
	k.running.Wait()
	return nil
}

// Check is Client.Check at one of a relay's addresses, of which there must be some.
func (k *Checker) Check(ctx context.Context, hops []Hop, cluster string) (time.Duration, error) {
	rtt, err := k.check(ctx, hops, cluster)
	if errors.Is(err, errCheckConnLost) { // that says nothing about the cluster, or about the relay's other replicas
		return k.check(ctx, hops, cluster)
	}
	return rtt, err
}

func (k *Checker) check(ctx context.Context, hops []Hop, cluster string) (time.Duration, error) {
	c := k.connTo(hops)
	switch {
	case c == nil:
		return 0, k.stopped.Err()
	case !wake.Wait(ctx, c.opened):
		return 0, fmt.Errorf("%s: no connection: %w", hops[0].Relay, ctx.Err())
	case c.err != nil:
		return 0, c.err
	case c.response.GetCheckId() == 0:
		return k.client.CheckAny(ctx, hops, cluster)
	}
	if slices.Contains(hops, c.via) {
		k.mu.Lock()
		c.used = time.Now()
		k.mu.Unlock()
	}
	return k.exchange(ctx, c, cluster)
}

// connTo returns the connection to a relay, which may still be opening, or nil after Run.
func (k *Checker) connTo(hops []Hop) *checkConn {
	k.mu.Lock()
	defer k.mu.Unlock()
	relay := keyOf(hops)
	if c := k.conns[relay]; c != nil && c.ended.Err() == nil {
		return c
	}
	if k.stopped.Err() != nil {
		return nil
	}
	k.conns[relay] = k.start(hops)
	return k.conns[relay]
}

// start opens a connection in the background.
func (k *Checker) start(hops []Hop) *checkConn {
	ctx, end := context.WithCancel(k.stopped)
	c := &checkConn{
		opened: make(chan struct{}), ended: ctx, writing: make(chan struct{}, 1), suspect: make(chan struct{}, 1),
		pending: map[uint32]chan *wire.Response{}, used: time.Now(), sent: time.Now(),
	}
	k.running.Go(func() {
		k.keep(c, hops, end)
		end()
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.conns[keyOf(hops)] == c {
			delete(k.conns, keyOf(hops))
		}
	})
	return c
}

// replace ends a connection once its successor is open, or has failed. On a slow path, checks would time out while they wait for that.
func (k *Checker) replace(c *checkConn, hops []Hop, end func()) {
	if !backoff.Sleep(c.ended, checkAge) {
		return
	}
	next := k.start(hops)
	<-next.opened
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[keyOf(hops)] == c {
		k.conns[keyOf(hops)], next.used = next, c.used
	}
	end()
}

// keep opens a connection with a check of the relay itself, and returns when it is no longer usable.
func (k *Checker) keep(c *checkConn, hops []Hop, end func()) {
	trusted := k.client.Identity.Changed()
	c.accepted, c.err = Open(c.ended, func(ctx context.Context, _ int) (*accepted, error) {
		return k.client.requestAny(ctx, hops, &wire.Request{Operation: &wire.Request_Check{Check: hops[0].Relay}, CheckId: 1})
	})
	close(c.opened)
	if c.err != nil {
		return
	}
	state := c.secured.ConnectionState()
	if c.response.GetCheckId() == 0 { // an older relay, or one that is leaving
		_ = c.Close()
		backoff.Sleep(c.ended, checkIdle)
		return
	}
	defer c.Close()
	k.running.Go(func() {
		defer end()
		k.readResponses(c)
	})
	k.running.Go(func() { k.replace(c, hops, end) })
	for suspect := false; ; {
		k.mu.Lock()
		unused, silent, rtt := time.Since(c.used), time.Since(c.sent), max(c.rtt, c.roundTrip)
		k.mu.Unlock()
		if unused > checkIdle {
			return
		}
		if suspect || silent >= checkKeepalive {
			if !k.ping(c, checkPingTimeout+2*rtt) {
				return
			}
			suspect = false
			continue
		}
		select {
		case <-c.ended.Done():
			return
		case <-trusted:
			if trusted = k.client.Identity.Changed(); k.client.Identity.Trusts(state) != nil {
				return
			}
		case <-c.suspect:
			suspect = true
		case <-time.After(checkKeepalive - silent):
		}
	}
}

func (k *Checker) ping(c *checkConn, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(c.ended, timeout)
	defer cancel()
	_, err := k.exchange(ctx, c, c.via.Relay)
	return err == nil
}

func (k *Checker) readResponses(c *checkConn) {
	for {
		response := &wire.Response{}
		if readMessage(c.secured, response) != nil {
			return
		}
		k.mu.Lock()
		waiting := c.pending[response.GetCheckId()]
		k.mu.Unlock()
		select {
		case waiting <- response:
		default:
		}
	}
}

// exchange sends a check on an open connection, and waits for its response.
func (k *Checker) exchange(ctx context.Context, c *checkConn, cluster string) (time.Duration, error) {
	began, responded := time.Now(), make(chan *wire.Response, 1)
	k.mu.Lock()
	c.lastID++
	id := c.lastID
	c.pending[id], c.sent = responded, began
	k.mu.Unlock()
	defer func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(c.pending, id)
	}()
	for writing := c.writing; ; writing = nil {
		select {
		case writing <- struct{}{}:
			deadline, _ := ctx.Deadline()
			_ = c.SetWriteDeadline(deadline)
			if writeMessage(c.secured, &wire.Request{Operation: &wire.Request_Check{Check: cluster}, CheckId: id}) != nil {
				_ = c.Close()
			}
			<-writing
		case r := <-responded:
			rtt := max(time.Since(began)-micros(r.GetWorkMicros()), time.Microsecond)
			k.mu.Lock()
			c.rtt = min(rtt, maxRoundTrip)
			k.mu.Unlock()
			if err := refusalIn(r, c.via); err != nil {
				return 0, err
			}
			return rtt + micros(r.GetRttMicros()), nil
		case <-c.ended.Done():
			return 0, fmt.Errorf("%s: %w", c.via.Relay, errCheckConnLost)
		case <-ctx.Done():
			wake.Notify(c.suspect)
			return 0, fmt.Errorf("%s: no response: %w", c.via.Relay, ctx.Err())
		}
	}
}

// serveChecks responds to the checks on a connection, in any order, until it ends. Each that is under way counts as a connection.
func (s *Server) serveChecks(ctx context.Context, c *caller, r *wire.Request) error {
	if s.leaving.Err() != nil { // the load balancer may offer no other replica yet, so it responds like a relay that keeps none open
		r.CheckId = 0
		return s.serveCheck(ctx, c, r)
	}
	defer context.AfterFunc(s.leaving, func() { _ = c.Close() })()
	var checks sync.WaitGroup
	defer checks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for r.GetCheck() != "" {
		switch request := r; {
		case r.GetCheck() == s.cluster: // it has no rate limit, so a caller that floods must wait for it
			s.accept(c, r)
		case !s.clusters.Enter(c.cluster, s.Limits.PerCluster, s.Limits.Connections):
			s.refuse(c, r, s.tooManyConnections())
		default:
			checks.Go(func() {
				defer s.clusters.Leave(c.cluster)
				if err := s.serveCheck(ctx, c, request); err != nil {
					s.refuse(c, request, err)
				}
			})
		}
		r = &wire.Request{}
		_ = c.SetReadDeadline(time.Now().Add(checkIdle))
		if readMessage(c.secured, r) != nil {
			break
		}
	}
	return nil
}

func (s *Server) serveCheck(ctx context.Context, c *caller, r *wire.Request) error {
	began := time.Now()
	rtt, err := s.check(ctx, c, r.GetCheck())
	if err == nil {
		s.count(c, r, resultOK)
		respond(c, &wire.Response{CheckId: r.GetCheckId(), RttMicros: toMicros(rtt), WorkMicros: toMicros(time.Since(began))})
	}
	return err
}
