package requests

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// maxReplay is how much of a body is kept for a retry.
	maxReplay = 64 << 10
	// drainTimeout bounds net/http's own reading of an HTTP/1 body after the response. client.discardUpload takes the rest.
	drainTimeout = time.Second
)

// body streams the body of a request to one attempt after another. A transport waits for its Read when it gives up, and the client
// may send nothing for hours. So another goroutine reads from the client.
type body struct {
	control *http.ResponseController
	in      *http.Request
	trailer http.Header // the announced names
	client  *client

	mu        sync.Mutex
	data      []byte
	dropped   int  // bytes before data
	keep      bool // data that was sent stays, up to maxReplay
	err       error
	receiving chan struct{} // closed when the goroutine has ended; nil: none runs
	current   *bodyReader
	charged   int
	finished  bool
	timers    []*stallTimer
}

func newBody(w http.ResponseWriter, in *http.Request, c *client) *body {
	b := &body{control: http.NewResponseController(w), in: in, trailer: in.Trailer.Clone(), client: c, keep: true}
	if in.ProtoMajor == 1 && in.ContentLength < 0 && b.trailer == nil {
		b.trailer = http.Header{} // for those that were not announced
	}
	_ = b.control.EnableFullDuplex()
	b.charge()
	// net/http notices that an HTTP/1 client has gone only when its body has been read. Reading would answer Expect.
	if in.ProtoMajor == 1 && in.Header["Expect"] == nil {
		b.startReceiving()
	}
	return b
}

// charge updates the account. What net/http has buffered is unknown, so a whole window counts.
func (b *body) charge() {
	size := cap(b.data)
	if b.err == nil && b.in.ProtoMajor == 2 {
		size += clientWindow
	}
	if b.finished {
		size = 0
	}
	b.client.buffer.Add(size - b.charged)
	b.charged = size
}

func (b *body) receive() {
	chunk := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(chunk)
	n, err := b.in.Body.Read(chunk[:])
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data, b.err = append(b.data, chunk[:n]...), err
	b.charge()
	close(b.receiving)
	b.receiving = nil
	for _, t := range b.timers {
		t.Reset(t.limit)
	}
}

// startReceiving reads the next piece from the client, in the background.
func (b *body) startReceiving() {
	for _, t := range b.timers {
		t.Stop()
	}
	b.receiving = make(chan struct{})
	go b.receive()
}

// stallTimer runs only while the tunnel is not waiting for the client, and starts again with each piece of the body.
type stallTimer struct {
	*time.Timer
	limit time.Duration
}

// afterStall calls f when the server has been waited for too long: since the end of the body, as in Envoy, or to take more of it.
func (b *body) afterStall(limit time.Duration, f func()) (stop func()) {
	t := &stallTimer{time.AfterFunc(limit, f), limit}
	if b == nil {
		return func() { t.Stop() }
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.timers = append(b.timers, t)
	if b.receiving != nil {
		t.Stop()
	}
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.timers = slices.DeleteFunc(b.timers, func(other *stallTimer) bool { return other == t })
		t.Stop()
	}
}

// takeBack ends the current attempt's reading if the body can be sent again, and then allowed agrees.
func (b *body) takeBack(allowed func() bool) bool {
	if b == nil {
		return allowed()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.dropped > 0 || b.err != nil && !errors.Is(b.err, io.EOF) || !allowed() {
		return false
	}
	b.current = nil
	return true
}

// commit says that no retry follows, and reports whether the client has sent everything.
func (b *body) commit() (complete bool) {
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.keep = false
	return errors.Is(b.err, io.EOF)
}

// awaitsClient reports whether the server has taken all that has arrived of an incomplete body.
func (b *body) awaitsClient() bool {
	if b == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.receiving != nil || b.err != nil && !errors.Is(b.err, io.EOF)
}

func (b *body) isBroken() bool {
	if b == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.err != nil && !errors.Is(b.err, io.EOF)
}

// finish ends all reading, as net/http requires before an HTTP/1 handler returns.
func (b *body) finish() {
	b.mu.Lock()
	b.current, b.finished = nil, true
	b.charge()
	receiving, ended := b.receiving, b.err != nil
	b.mu.Unlock()
	if b.in.ProtoMajor != 1 {
		return
	}
	b.client.releaseHeader()
	if ended {
		return
	}
	b.client.isUploading.Store(true)
	_ = b.control.Flush()
	_ = b.control.SetReadDeadline(time.Now().Add(drainTimeout))
	if receiving != nil {
		<-receiving
	}
}

// bodyReader is the body of one attempt.
type bodyReader struct {
	*body
	offset   int
	out      http.Header // gets the trailer
	ctx      context.Context
	cancel   context.CancelFunc
	upstream <-chan struct{} // closed with the connection
}

// attach makes it the body of an attempt's request.
func (b *body) attach(out *http.Request, upstream <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.current = &bodyReader{body: b, out: b.trailer.Clone(), upstream: upstream}
	b.current.ctx, b.current.cancel = context.WithCancel(out.Context())
	out.Body, out.Trailer = b.current, b.current.out
}

func (r *bodyReader) Read(p []byte) (int, error) {
	for {
		n, more, err := r.take(p)
		if more == nil {
			return n, err
		}
		select {
		case <-more:
		case <-r.ctx.Done():
			return 0, net.ErrClosed
		case <-r.upstream:
			return 0, net.ErrClosed
		}
	}
}

// take returns what has arrived, or else a channel to wait for.
func (r *bodyReader) take(p []byte) (n int, more <-chan struct{}, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current != r {
		return 0, nil, net.ErrClosed
	}
	n = copy(p, r.data[r.offset-r.dropped:])
	r.offset += n
	switch {
	case r.offset < r.dropped+len(r.data), n > 0 && r.err == nil:
		return n, nil, nil
	case r.err != nil:
		if r.out != nil && errors.Is(r.err, io.EOF) {
			maps.Copy(r.out, r.in.Trailer)
		}
		return n, nil, r.err
	case !r.keep || r.offset > maxReplay:
		r.data, r.dropped = r.data[:0], r.offset
	}
	if r.receiving == nil {
		r.startReceiving()
	}
	return 0, r.receiving, nil
}

func (r *bodyReader) Close() error {
	r.cancel()
	return nil
}
