package requests

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/wake"
)

const (
	// maxAge is how long a connection gets new requests, plus up to half of it at random. Then new Pods get their share, and changed
	// client rules apply.
	maxAge = 20 * time.Second
	// maxIdle is below the 5 s after which Node.js and Apache close an idle connection, which would race with a request.
	maxIdle       = 4 * time.Second
	sweepInterval = time.Second / 2
	// maxIdleFirst replaces maxIdle for a connection's first request, which its client would not repeat. Gunicorn closes after 2 s.
	maxIdleFirst = time.Second
	// The exporting cluster picks a random Pod for each connection. HTTP/2 gets spreadPerServer for each, up to maxSpread, and adds
	// one after every spreadAfter requests.
	spreadPerServer, maxSpread, spreadAfter = 3, 12, 8
	// deniedFor is how long a denial is remembered, so that not every request asks again.
	deniedFor = time.Second
	// frameOverhead allows for the frames around a piece of a body.
	frameOverhead = 64
)

// poolKey has all that requests must have in common to share a connection.
type poolKey struct {
	place
	addr          netip.Addr
	identity      access.Client
	owner         *client // nil: all connections of the Pod
	http2, pinned bool
}

// pools has the upstream connections. Its lock guards all pools, and the state of their connections.
type pools struct {
	mu  sync.Mutex
	all map[poolKey]*pool
}

type pool struct {
	poolKey
	conns    []*upstream // those that may take a request. One of HTTP/1 leaves while it is in use
	users    int         // dials, and requests with a connection
	requests int
	dialing  *dial // the one that HTTP/2 requests wait for
	denial   error
	deniedAt time.Time
	closed   bool // its owner has gone

	abandonedAt time.Time // of the last cancellation that has counted against the cluster
}

type dial struct {
	done chan struct{}
	err  error
}

// upstream is a stream of the tunnel, as the net.Conn of an HTTP client.
type upstream struct {
	*proxy.Conn
	http   *http.ClientConn
	pool   *pool
	buffer *account.Buffer
	closed chan struct{}
	close  func()
	used   atomic.Bool
	users  atomic.Int64
	held   atomic.Int64

	expires, idleSince time.Time
	retired            bool
}

// get returns a connection that is reserved for one request. Call release afterwards.
func (ps *pools) get(ctx context.Context, x *exchange, b Backend) (*upstream, error) {
	key := poolKey{place: b.place(), addr: x.client.to.Client.Addr(), identity: x.client.identity, http2: x.in.ProtoMajor == 2, pinned: b.Pinned}
	if x.client.private.Load() {
		key.owner = x.client
	}
	for dials := 0; ; dials++ {
		ps.mu.Lock()
		p := ps.poolOf(key)
		u := p.reserve(x.first)
		denial := p.denial
		spread := u != nil && key.http2 && p.dialing == nil && b.Servers > 1 && p.requests%spreadAfter == 0 && len(p.conns) < min(spreadPerServer*b.Servers, maxSpread)
		if spread {
			ps.startDial(p, x, b, true)
		}
		ps.mu.Unlock()
		switch {
		case u != nil:
			return u, nil
		case denial != nil:
			return nil, denial
		case dials == maxSpread: // the server closes them at once
			return nil, errReset
		}
		_, hasAlternative := x.choose()
		if !key.http2 {
			return ps.dialOwn(ctx, key, x, b, hasAlternative)
		}
		ps.mu.Lock()
		d := ps.startDial(ps.poolOf(key), x, b, hasAlternative)
		ps.mu.Unlock()
		if !wake.Wait(ctx, d.done) {
			return nil, ctx.Err()
		} else if d.err != nil {
			return nil, d.err
		}
	}
}

func (ps *pools) poolOf(key poolKey) *pool {
	if ps.all[key] == nil {
		ps.all[key] = &pool{poolKey: key}
		if c := key.owner; c != nil && !slices.Contains(c.ownPools, key) {
			c.ownPools = append(c.ownPools, key)
		}
	}
	return ps.all[key]
}

// reserve takes the connections of HTTP/2 in turn, and the last used one of HTTP/1.
func (p *pool) reserve(first bool) *upstream {
	p.requests++
	for n, now := len(p.conns)-1, time.Now(); n >= 0; n-- {
		i := n
		if p.http2 {
			i = (n + p.requests) % len(p.conns)
		}
		if u := p.conns[i]; u.isFresh(now) && (p.http2 || !first || now.Sub(u.idleSince) < maxIdleFirst) && u.http.Reserve() == nil {
			if !p.http2 {
				p.conns = slices.Delete(p.conns, i, i+1)
			}
			p.users++
			u.users.Add(1)
			return u
		}
	}
	return nil
}

func (u *upstream) isFresh(now time.Time) bool {
	return now.Before(u.expires) && (u.pool.http2 || now.Sub(u.idleSince) < maxIdle) && u.IsReusable()
}

// startDial adds an HTTP/2 connection, unless one is being opened. The caller holds the lock.
func (ps *pools) startDial(p *pool, x *exchange, b Backend, hasAlternative bool) *dial {
	if p.dialing != nil {
		return p.dialing
	}
	d := &dial{done: make(chan struct{})}
	p.dialing = d
	go func() {
		u, err := p.open(context.Background(), x.Tunnel, b, hasAlternative) // other requests wait for it too
		ps.mu.Lock()
		defer ps.mu.Unlock()
		if p.noteDenial(err); err == nil {
			p.conns = append(p.conns, u)
		}
		p.dialing, d.err = nil, err
		close(d.done)
	}()
	return d
}

// dialOwn opens an HTTP/1 connection for one request. Open may notice the end of ctx only seconds later, which no timeout waits for.
func (ps *pools) dialOwn(ctx context.Context, key poolKey, x *exchange, b Backend, hasAlternative bool) (*upstream, error) {
	ps.mu.Lock()
	p := ps.poolOf(key)
	p.users++
	ps.mu.Unlock()
	opened, failed := make(chan *upstream), make(chan error, 1)
	go func() {
		u, err := p.open(ctx, x.Tunnel, b, hasAlternative)
		if err != nil {
			ps.mu.Lock()
			defer ps.mu.Unlock()
			p.users--
			p.noteDenial(err)
			failed <- err
			return
		}
		u.users.Add(1)
		select {
		case opened <- u:
		case <-ctx.Done():
			ps.release(u)
		}
	}()
	select {
	case u := <-opened:
		return u, nil
	case err := <-failed:
		return nil, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// noteAbandoned reports whether a cancellation is the first of those that a client makes together.
func (ps *pools) noteAbandoned(p *pool) (counts bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if counts = time.Since(p.abandonedAt) >= abandonedTogether; counts {
		p.abandonedAt = time.Now()
	}
	return counts
}

func (p *pool) noteDenial(err error) {
	if errors.Is(err, proxy.ErrDenied) {
		p.denial, p.deniedAt = err, time.Now()
	}
}

func (p *pool) open(ctx context.Context, t *proxy.Tunnel, b Backend, hasAlternative bool) (*upstream, error) {
	stream, err := t.Open(ctx, b.Target, proxy.Client{
		Identify: func(context.Context) access.Client { return p.identity },
		Upstream: &proxy.Upstream{Peers: b.Peers, HasAlternative: hasAlternative, Pinned: b.Pinned},
	}, nil)
	if err != nil {
		return nil, err
	}
	u := &upstream{Conn: stream.Conn(), pool: p, closed: make(chan struct{}), idleSince: time.Now(), expires: time.Now().Add(maxAge + rand.N(maxAge/2))}
	u.close = sync.OnceFunc(func() {
		close(u.closed)
		u.buffer.Close()
		_ = u.Conn.Close()
	})
	u.buffer = t.Account().Buffer(account.Owner{Service: p.service, Client: p.addr}, u.close)
	if u.http, err = transports[p.http2].NewClientConn(context.WithValue(context.WithoutCancel(ctx), upstreamKey{}, u), "http", "upstream:80"); err != nil {
		u.close()
		return nil, errReset
	}
	return u, nil
}

type upstreamKey struct{}

// transports speak HTTP/2 or HTTP/1 on the upstream in the context. Their own pools are not used, because they repeat requests.
var transports = map[bool]*http.Transport{false: newTransport(false), true: newTransport(true)}

func newTransport(http2 bool) *http.Transport {
	t := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return ctx.Value(upstreamKey{}).(*upstream), nil
		},
		DisableCompression: true, ExpectContinueTimeout: time.Second, MaxResponseHeaderBytes: maxHeaderBytes, Protocols: &http.Protocols{},
		HTTP2: &http.HTTP2Config{MaxReadFrameSize: copySize, MaxReceiveBufferPerStream: serverWindow},
	}
	t.Protocols.SetHTTP1(!http2)
	t.Protocols.SetUnencryptedHTTP2(http2)
	return t
}

func (ps *pools) release(u *upstream) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p, idle := u.pool, u.users.Add(-1) == 0
	p.users--
	u.hold(0)
	switch u.idleSince = time.Now(); {
	case idle && (u.retired || p.closed || u.http.Err() != nil):
		u.close()
	case !p.http2:
		p.conns = append(p.conns, u)
	}
}

// retire takes connections out of the pool. Each is closed after its last request.
func (p *pool) retire(all bool) {
	now := time.Now()
	p.conns = slices.DeleteFunc(p.conns, func(u *upstream) bool {
		if u.retired = all || p.closed || !u.isFresh(now); u.retired && u.users.Load() == 0 {
			u.close()
		}
		return u.retired
	})
}

// sweep retires the old connections, or all, and forgets unused pools.
func (ps *pools) sweep(all bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for key, p := range ps.all {
		if p.retire(all); time.Since(p.deniedAt) >= deniedFor {
			p.denial = nil
		}
		if len(p.conns) == 0 && p.users == 0 && p.dialing == nil && p.denial == nil {
			delete(ps.all, key)
		}
	}
}

// closeOwn retires the connections that only one client may use.
func (ps *pools) closeOwn(c *client) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, key := range c.ownPools {
		if p := ps.all[key]; p != nil {
			p.closed = true
			p.retire(true)
		}
	}
}

// hold charges the bytes that HTTP/2 has read ahead of slow clients. Not all that arrives is a body, so their windows bound the estimate.
func (u *upstream) hold(n int) {
	for u.pool.http2 {
		was := u.held.Load()
		if is := max(min(was+int64(n), u.users.Load()*serverWindow), 0); u.held.CompareAndSwap(was, is) {
			u.buffer.Add(int(is - was))
			return
		}
	}
}

func (u *upstream) Read(b []byte) (int, error) {
	n, err := u.Conn.Read(b)
	u.hold(n)
	return n, err
}

func (u *upstream) Close() error                   { u.close(); return nil }
func (*upstream) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*upstream) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*upstream) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (*upstream) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (*upstream) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }
