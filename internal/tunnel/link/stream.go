package link

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

var errReset = errors.New("connection reset at the remote end")

// Side is one end of a connection that is copied: a stream, a socket or a flow. One goroutine reads it, and another one writes.
type Side interface {
	// Receive waits for a piece of the byte stream, or a datagram. It holds no buffer while it waits. io.EOF is a regular end.
	// A TCP socket returns at most limit bytes.
	Receive(limit int) (Chunk, error)
	// WaitGone waits after io.EOF until done is closed, or returns an error when the endpoint has vanished.
	WaitGone(done <-chan struct{}) error

	Send(Chunk) error
	// SendEnd ends the sending direction, and SendReset both, after all that was sent.
	SendEnd() error
	SendReset()

	// LimitSend, Close and Abort may be called at any time.
	LimitSend(deadline time.Time)
	Close() error
	Abort()
}

// Stream is a stream of a shared link. Ends and resets are frames, because a reset of the multiplexer discards what has
// not been read: a client must get the response that a server sent before its reset.
type Stream struct {
	session *session
	id      uint32
	raw     *yamux.Stream
	window

	queued       atomic.Int64  // bytes in the multiplexer's queue
	sent         chan struct{} // some of them have left, or the stream is gone
	gone         atomic.Bool   // it was reset or closed, or its link was
	peerReset    atomic.Bool
	onGone       atomic.Pointer[context.CancelFunc]
	serverSilent atomic.Bool
	aborted      sync.Once
}

func newStream(s *session, id uint32) *Stream {
	stream := &Stream{session: s, id: id, window: window{buffer: s.buffer, size: initialWindow, grantedAt: s.now()}, sent: make(chan struct{}, 1)}
	stream.chargeFixed(unclaimedCost)
	return stream
}

func (s *Stream) noteFlags(h *muxHeader) {
	if h.has(flagRST) {
		s.peerReset.Store(true)
		s.noteGone()
	}
	if h.has(flagSilent | flagAwake) {
		s.serverSilent.Store(h.has(flagSilent))
	}
}

func (s *Stream) noteGone() {
	s.gone.Store(true)
	s.noteSent(0)
	if cancel := s.onGone.Load(); cancel != nil {
		(*cancel)()
	}
}

func (s *Stream) noteSent(size int) {
	s.queued.Add(int64(-size))
	wake.Notify(s.sent)
}

// WhileOpen returns a context that ends when the stream is reset. Only the last one does.
func (s *Stream) WhileOpen(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	if s.onGone.Store(&cancel); s.gone.Load() {
		cancel()
	}
	return ctx, func() {
		s.onGone.Store(nil)
		cancel()
	}
}

// release forgets the stream. What still arrives for it is discarded.
func (s *Stream) release() {
	s.session.mu.Lock()
	if s.session.streams[s.id] == s {
		delete(s.session.streams, s.id)
	}
	s.session.mu.Unlock()
	s.closeWindow()
	s.noteGone()
}

// Unanswered returns how long the remote tunnel has owed a reply if it counts as dead, and otherwise zero.
func (s *Stream) Unanswered() time.Duration {
	if !s.session.isSilent() {
		return 0
	}
	return s.session.unanswered()
}

// IsReusable reports whether the stream should get further requests: its link is not being replaced, and both it and the server answer.
func (s *Stream) IsReusable() bool {
	return !s.session.draining.Load() && !s.session.isOverdue(unusableAfter) && !s.IsServerSilent() && !s.gone.Load()
}

// IsLinkLost reports whether the stream's link has closed, and the peer had not reset the stream before.
func (s *Stream) IsLinkLost() bool { return s.session.mux.IsClosed() && !s.peerReset.Load() }

// IsServerSilent reports whether the accepting end has said that the stream's server counts as dead.
func (s *Stream) IsServerSilent() bool { return s.serverSilent.Load() }

// SetServerSilent says so, if it is a change. It does not wait.
func (s *Stream) SetServerSilent(silent bool) {
	if flag := uint16(flagAwake); s.serverSilent.Swap(silent) != silent {
		if silent {
			flag = flagSilent
		}
		s.session.sendControl(typeWindow, flag, s.id, 0)
	}
}

// Read ignores an error that comes with bytes. It is about a window update, and the bytes that follow may all be here.
func (s *Stream) Read(b []byte) (int, error) {
	n, err := s.raw.Read(b)
	if n == 0 {
		return 0, err
	}
	return n, s.noteRead(n)
}

// Write queues a message or early data, without waiting for the stream's turn.
func (s *Stream) Write(b []byte) (int, error) {
	if s.gone.Load() { // the multiplexer may not know yet, and nothing may follow a frame that was cut short
		return 0, errReset
	}
	n, err := s.raw.Write(b)
	s.queued.Add(int64(n))
	s.session.buffer.Add(n)
	return n, err
}

// Receive implements Side.
func (s *Stream) Receive(int) (Chunk, error) { return readChunk(s, s.hold) }

// ReadChunk reads a frame of an accepted connection. io.EOF is its regular end.
func ReadChunk(r io.Reader) (Chunk, error) {
	return readChunk(r, func(int) func() { return func() {} })
}

func readChunk(r io.Reader, hold func(size int) (done func())) (Chunk, error) {
	size, err := ReadLength(r)
	switch {
	case err != nil, size == FrameReset:
		return nil, errReset
	case size == FrameEnd:
		return nil, io.EOF
	case size == FrameEmpty:
		size = 0
	}
	c := NewChunk(size)[:HeaderSize+size]
	defer hold(cap(c))() // the peer may never send the rest
	if _, err := io.ReadFull(r, c.Payload()); err != nil {
		c.Release()
		return nil, errReset
	}
	return c, nil
}

// WaitGone implements Side.
func (s *Stream) WaitGone(<-chan struct{}) error {
	if _, err := ReadLength(s); err != io.EOF { //nolint:errorlint // errors that wrap it are about the link
		return errReset
	}
	return nil
}

// Send implements Side. It queues a turn at a time, and waits until the link has taken the last one.
func (s *Stream) Send(c Chunk) error {
	for rest := c.Frame(); len(rest) > 0; {
		if s.queued.Load() >= minTurn/2 {
			s.session.waiting.Add(1)
			for s.queued.Load() >= minTurn/2 && !s.gone.Load() {
				<-s.sent
			}
			s.session.waiting.Add(-1)
		}
		n, err := s.Write(rest[:min(len(rest), s.session.turn())])
		if rest = rest[n:]; err != nil {
			return err
		}
	}
	return nil
}

// SendEnd implements Side.
func (s *Stream) SendEnd() error {
	_, err := s.Write(EndFrame)
	return err
}

// SendReset closes the stream's direction before it resets the stream, so that the peer keeps what it has not read.
func (s *Stream) SendReset() {
	s.LimitSend(time.Now().Add(deadAfter))
	if _, err := s.Write(ResetFrame); err == nil {
		_ = s.raw.CloseWrite()
	}
	s.Abort()
}

// LimitSend implements Side.
func (s *Stream) LimitSend(deadline time.Time) { _ = s.raw.SetWriteDeadline(deadline) }

// Close implements Side.
func (s *Stream) Close() error {
	s.release()
	return s.raw.Close()
}

// Abort implements Side. It does not wait, although the multiplexer does while its queue is full, until the link is closed.
func (s *Stream) Abort() {
	s.aborted.Do(func() {
		s.release()
		go func() { _ = s.raw.Reset() }()
	})
}
