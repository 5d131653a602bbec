package requests

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// lingerTime and lingerPause bound how long a client may keep sending after an early response, in all and without progress.
// They are nginx's defaults. An HTTP/2 client has lingerTime to accept its last frames.
const lingerTime, lingerPause = 30 * time.Second, 5 * time.Second

type clientKey struct{}

// client is the connection of a local client.
type client struct {
	net.Conn
	to       proxy.Target
	identity access.Client
	buffer   *account.Buffer
	pool     *pool
	ended    context.Context // with the tunnel
	done     func()
	closing  sync.Once

	// preface counts the bytes that have matched HTTP/2's. It is -1 for HTTP/1. Only Read uses it.
	preface int
	// frames is set once the client has turned out to speak HTTP/2. Only then are in and out used.
	frames atomic.Pointer[frameWatcher]
	in     batchReader
	out    *batchWriter
	// unparsed counts the bytes that may belong to an unfinished header, which net/http buffers.
	unparsed atomic.Int64
	// isUploading is set if the client has got a response before it has sent its whole HTTP/1 request.
	isUploading atomic.Bool
	// isUpgraded is set when it no longer speaks HTTP.
	isUpgraded atomic.Bool
}

func (c *client) Read(b []byte) (int, error) {
	if frames := c.frames.Load(); frames != nil {
		n, err := c.in.read(b, frames.incoming.isInPayload())
		frames.received(b[:n])
		return n, err
	}

	n, err := c.Conn.Read(b)
	rest := c.skipPreface(b[:n])
	if frames := c.frames.Load(); frames != nil {
		frames.received(rest)
	} else if !c.isUpgraded.Load() {
		c.chargeHeader(n)
	}
	return n, err
}

// skipPreface detects HTTP/2, and returns the bytes that follow its preface.
func (c *client) skipPreface(b []byte) []byte {
	if c.preface < 0 {
		return b
	}
	want := http2.ClientPreface[c.preface:]
	n := min(len(b), len(want))
	if string(b[:n]) != want[:n] {
		c.preface = -1
		return b
	}
	c.preface += n
	if n == len(want) {
		c.beginHTTP2()
	}
	return b[n:]
}

func (c *client) beginHTTP2() {
	c.in = batchReader{conn: c.Conn, buffer: c.buffer}
	c.out = newBatchWriter(c.Conn, c.buffer)
	c.frames.Store(&frameWatcher{
		conn: c.out, writing: make(chan struct{}, 1),
		onFrame: c.noteFrame, onKeepalive: c.pool.pingServers, onSilence: func() { socket.Reset(c.Conn) },
	})
}

func (c *client) noteFrame(f http2.FrameHeader) {
	if f.Type == http2.FrameHeaders || f.Type == http2.FrameContinuation {
		c.chargeHeader(int(f.Length))
	}
}

func (c *client) chargeHeader(n int) {
	if c.unparsed.Load() < maxHeaderBytes {
		c.unparsed.Add(int64(n))
		c.buffer.Add(n)
	}
}

// releaseHeader ends the charge for the bytes so far, which have turned out to be a whole header or a body.
func (c *client) releaseHeader() { c.buffer.Add(-int(c.unparsed.Swap(0))) }

func (c *client) Write(b []byte) (int, error) {
	if frames := c.frames.Load(); frames != nil {
		return frames.write(b)
	}
	return c.Conn.Write(b)
}

// ping closes an HTTP/2 connection unless the client responds.
func (c *client) ping() {
	if frames := c.frames.Load(); frames != nil {
		frames.ping(pingTimeout)
	}
}

func (c *client) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Conn.Close()
}

// Close does not wait, because http.Server calls it with its lock held.
func (c *client) Close() error {
	c.closing.Do(func() {
		c.pool.close()
		switch {
		case c.frames.Load() != nil:
			go c.closeAfter(c.flushFrames)
		case c.isUploading.Load():
			go c.closeAfter(c.discardUpload)
		default:
			c.closeSocket()
		}
	})
	return nil
}

// closeAfter closes the socket when finish has returned. The end of the tunnel interrupts that.
func (c *client) closeAfter(finish func()) {
	stop := context.AfterFunc(c.ended, func() { _ = c.Conn.Close() })
	defer stop()

	finish()
	c.closeSocket()
}

// flushFrames sends what net/http takes for written, such as the end of the last response.
func (c *client) flushFrames() {
	_ = c.SetWriteDeadline(time.Now().Add(lingerTime))
	if c.out.flush() != nil {
		socket.Reset(c.Conn)
	}
}

// discardUpload reads what the client still sends. Closing with unread bytes is a reset, and many clients look at the response only
// when they have sent everything.
func (c *client) discardUpload() {
	_ = c.CloseWrite() // a failure shows when reading
	for end := time.Now().Add(lingerTime); time.Now().Before(end); {
		_ = c.SetReadDeadline(time.Now().Add(lingerPause))
		if _, err := io.CopyN(io.Discard, c.Conn, copySize); err != nil {
			return
		}
	}
}

func (c *client) closeSocket() {
	socket.Linger(c.Conn, -1)
	_ = c.Conn.Close()
	c.buffer.Close()
	c.done()
}
