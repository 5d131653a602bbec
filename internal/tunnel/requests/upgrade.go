package requests

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// This file handles an HTTP/1 upgrade, such as to WebSocket. After the server's 101 response, the two connections no
// longer carry HTTP, and the tunnel only copies their bytes.

// switchProtocols passes on a 101 response, and returns when the upgraded connection has ended.
func (a *attempt) switchProtocols() {
	x := a.exchange
	// The client must have asked for the upgrade, and have sent its whole request.
	server, isUpgraded := a.res.Body.(io.ReadWriter)
	if !isUpgraded || x.in.Header["Upgrade"] == nil {
		x.fail(errReset)
		return
	}
	if isUploadComplete := x.body.commit(); !isUploadComplete {
		x.fail(errReset)
		return
	}

	_, buffered, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		x.fail(errReset)
		return
	}
	defer func() { _ = x.client.Close() }()
	x.client.enter(clientUpgraded)
	x.client.refundReads() // usually the next request does this, but none follows

	// A failure of these writes shows when copying.
	_, _ = fmt.Fprintf(buffered, "HTTP/1.1 %s\r\n", a.res.Status)
	_ = a.res.Header.Write(buffered)
	_, _ = buffered.WriteString("\r\n")
	_ = buffered.Flush()

	a.copyBothWays(buffered.Reader, server)
}

// copyBothWays copies until both directions have ended. It passes on a half-close, and a reset after the bytes that precede it.
func (a *attempt) copyBothWays(fromClient io.Reader, server io.ReadWriter) {
	x := a.exchange
	var hasFailed atomic.Bool
	closeServer := func() { _ = a.conn.Close() }

	forward := func(to io.Writer, from io.Reader, closeWrite func() error, reset func()) {
		source := &failingReader{Reader: from}
		_, err := io.Copy(to, source)
		switch {
		case source.hasFailed, err == nil && hasFailed.Load(): // after a failed write, a read takes the reset for a regular end
			hasFailed.Store(true)
			reset()
		case err != nil || closeWrite() != nil:
			// The other direction still has to deliver what the receiver has sent. A stalled peer must not delay that forever.
			hasFailed.Store(true)
			time.AfterFunc(link.FlushTime, func() {
				socket.Reset(x.client.Conn)
				closeServer()
			})
		}
	}

	var wg sync.WaitGroup
	wg.Go(func() { forward(server, fromClient, a.conn.CloseWrite, closeServer) })
	forward(x.client, server, x.client.CloseWrite, x.client.resetAfterFlush)
	wg.Wait()

	if hasFailed.Load() {
		closeServer()
		x.client.resetAfterFlush()
	}
}

// failingReader tells the errors of a source from those of its destination, which io.Copy does not.
type failingReader struct {
	io.Reader
	hasFailed bool
}

func (r *failingReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.hasFailed = err != nil && !errors.Is(err, io.EOF)
	return n, err
}

// resetAfterFlush resets the connection once the client has what was written to it.
func (c *client) resetAfterFlush() {
	socket.Flush(c.Conn, link.FlushTime)
	socket.Reset(c.Conn)
}
