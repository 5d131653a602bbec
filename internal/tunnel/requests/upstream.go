package requests

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

const (
	// maxAge is when a connection is replaced, plus up to half of it at random. Then new Pods get their share, and changed client
	// rules apply.
	maxAge = 20 * time.Second
	// frameOverhead allows for the frames around a piece of a body.
	frameOverhead = 64
	// flushTimeout is how long a server may take to accept the frames that follow its last request.
	flushTimeout = time.Second
	// minPingInterval is what gRPC servers permit by default, with a margin.
	minPingInterval = 330 * time.Second
)

// upstream is a stream of the tunnel, as the net.Conn of an HTTP client.
type upstream struct {
	*proxy.Conn
	http   *http.ClientConn
	frames *frameWatcher // nil for HTTP/1
	out    *batchWriter  // the same
	group  *group
	// server is where it ends, or zero if that is unknown.
	server netip.AddrPort
	buffer *account.Buffer
	closed chan struct{}
	close  func()

	users atomic.Int64
	held  atomic.Int64 // see hold
	// received counts the bytes from the server, and hasEnded is set when no more will come.
	received atomic.Int64
	hasEnded atomic.Bool
	// omit is removed from the next write: see targetOf.
	omit atomic.Pointer[[]byte]

	// isSettled is set when net/http has applied the server's SETTINGS. Until then it grants 100 reservations, and deadlocks if the
	// server permits fewer streams (golang/go#70809).
	isSettled   atomic.Bool
	isGoingAway atomic.Bool
	// settingsEnd is the number of bytes up to the end of the server's first frame. Only Read uses it.
	settingsEnd int64
	onSettled   func()

	// The pool's lock guards these.
	expires, idleSince time.Time
	isRetired          bool
	// silentSince is when received was first seen at the value lastReceived, and ownPingAt when pingIfSilent has last pinged.
	silentSince, ownPingAt time.Time
	lastReceived           int64
}

// newUpstream speaks the client's version of HTTP on a stream.
func newUpstream(c *client, stream *proxy.Stream, buffers *account.Account, service string) (*upstream, error) {
	u := &upstream{Conn: stream.Conn(), closed: make(chan struct{}), onSettled: c.pool.notify}
	u.idleSince = time.Now()
	u.expires = u.idleSince.Add(maxAge + rand.N(maxAge/2))
	u.close = sync.OnceFunc(func() {
		close(u.closed)
		u.buffer.Close()
		_ = u.Conn.Close()
	})
	u.buffer = buffers.Buffer(account.Owner{Service: service, Client: c.to.Client.Addr()}, u.close)
	transport := http1Transport
	if c.frames.Load() != nil {
		transport = http2Transport
		u.out = newBatchWriter(u.Conn, u.buffer)
		u.frames = &frameWatcher{
			conn: u.out, writing: make(chan struct{}, 1), onFrame: u.noteFrame, onKeepalive: u.passKeepalive(c), onSilence: u.close,
		}
		u.frames.outgoing.remaining = len(http2.ClientPreface)
	}
	var err error
	u.http, err = transport.NewClientConn(context.WithValue(context.Background(), upstreamKey{}, u), "http", "upstream:80")
	if err == nil && u.isHTTP2() { // later, a reset would leave open whether the server has got a request
		err = u.out.flush()
	}
	if err != nil {
		u.close()
		return nil, errReset
	}
	return u, nil
}

type upstreamKey struct{}

// The transports speak HTTP on the upstream in the context. Their own pools are not used, because they repeat requests.
var http1Transport, http2Transport = newTransport(false), newTransport(true)

func newTransport(isHTTP2 bool) *http.Transport {
	t := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return ctx.Value(upstreamKey{}).(*upstream), nil
		},
		DisableCompression: true, ExpectContinueTimeout: time.Second, MaxResponseHeaderBytes: maxHeaderBytes, Protocols: &http.Protocols{},
		HTTP2: &http.HTTP2Config{MaxReadFrameSize: copySize, MaxReceiveBufferPerStream: serverWindow},
	}
	t.Protocols.SetHTTP1(!isHTTP2)
	t.Protocols.SetUnencryptedHTTP2(isHTTP2)
	return t
}

func (u *upstream) isHTTP2() bool { return u.frames != nil }

// closeWhenSent closes a connection without requests. It does not wait. Closing in the middle of a batch would count as a reset.
func (u *upstream) closeWhenSent() {
	if !u.isHTTP2() {
		u.close()
		return
	}

	go func() {
		timeout := time.AfterFunc(flushTimeout, u.close)
		defer timeout.Stop()
		_ = u.out.flush() // no request depends on these frames
		u.close()
	}()
}

// passKeepalive returns what happens when the server checks that its client is alive.
func (u *upstream) passKeepalive(c *client) func() {
	return func() {
		if u.users.Load() > 0 {
			c.ping()
		}
	}
}

// forwardPing passes a client's keepalive on. Soon after a ping of the tunnel's own, the server would count it as one too many.
func (u *upstream) forwardPing() {
	if u.users.Load() > 0 && time.Since(u.ownPingAt) >= minPingInterval {
		u.frames.ping(pingTimeout)
	}
}

// pingIfSilent is for the streams of a client whose other streams keep it from sending keepalives.
func (u *upstream) pingIfSilent(now time.Time) {
	if received := u.received.Load(); received != u.lastReceived || u.silentSince.IsZero() {
		u.lastReceived, u.silentSince = received, now
	}
	if u.isHTTP2() && u.users.Load() > 0 && now.Sub(u.silentSince) >= minPingInterval {
		u.ownPingAt = now
		u.frames.ping(ownPingTimeout)
	}
}

func (u *upstream) noteFrame(f http2.FrameHeader) {
	if u.settingsEnd == 0 {
		u.settingsEnd = frameHeaderSize + int64(f.Length)
	}
	if f.Type == http2.FrameGoAway {
		u.isGoingAway.Store(true)
	}
}

// isAlive reports whether the connection can take further requests, now or later.
func (u *upstream) isAlive() bool {
	return u.IsReusable() && !u.isGoingAway.Load() && u.http.Err() == nil
}

// awaitsSettings reports whether the connection takes no further request until the server has sent its limit.
func (u *upstream) awaitsSettings() bool {
	return u.isHTTP2() && !u.isSettled.Load() && u.users.Load() > 0
}

// reserve takes one of the connection's streams.
func (u *upstream) reserve() bool {
	if u.awaitsSettings() || u.http.Reserve() != nil {
		return false
	}
	u.users.Add(1)
	return true
}

// hold charges the bytes that HTTP/2 has read ahead of slow clients. Not all that arrives is a body, so their windows bound the estimate.
func (u *upstream) hold(n int) {
	for u.isHTTP2() {
		was := u.held.Load()
		if is := max(min(was+int64(n), u.users.Load()*serverWindow), 0); u.held.CompareAndSwap(was, is) {
			u.buffer.Add(int(is - was))
			return
		}
	}
}

func (u *upstream) Read(b []byte) (int, error) {
	// net/http reads again only when it has processed the frames so far.
	if u.settingsEnd > 0 && !u.isSettled.Load() && u.received.Load() >= u.settingsEnd {
		u.isSettled.Store(true)
		u.onSettled()
	}
	n, err := u.Conn.Read(b)
	u.received.Add(int64(n))
	if err != nil {
		u.hasEnded.Store(true)
	}
	if u.isHTTP2() {
		u.hold(n)
		u.frames.received(b[:n])
	}
	return n, err
}

func (u *upstream) Write(b []byte) (int, error) {
	if u.isHTTP2() {
		return u.frames.write(b)
	}
	omit := u.omit.Swap(nil)
	if omit == nil {
		return u.Conn.Write(b)
	}
	if _, err := u.Conn.Write(bytes.Replace(b, *omit, nil, 1)); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (u *upstream) Close() error {
	u.close()
	return nil
}

func (*upstream) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*upstream) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*upstream) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (*upstream) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (*upstream) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }
