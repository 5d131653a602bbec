package link

import (
	"errors"
	"io"
	"time"

	"github.com/libp2p/go-yamux/v5"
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
type Stream struct{ stream *yamux.Stream }

// Read ignores an error that comes with bytes. It is about a window update, and the bytes that follow may all be here.
func (s Stream) Read(b []byte) (int, error) {
	n, err := s.stream.Read(b)
	if n > 0 {
		return n, nil
	}
	return 0, err
}

// Receive implements Side.
func (s Stream) Receive(int) (Chunk, error) { return ReadChunk(s) }

// ReadChunk reads a frame of an accepted connection. io.EOF is its regular end.
func ReadChunk(r io.Reader) (Chunk, error) {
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
	if _, err := io.ReadFull(r, c.Payload()); err != nil {
		c.Release()
		return nil, errReset
	}
	return c, nil
}

// WaitGone implements Side.
func (s Stream) WaitGone(<-chan struct{}) error {
	if _, err := ReadLength(s); err != io.EOF { //nolint:errorlint // errors that wrap it are about the link
		return errReset
	}
	return nil
}

// Send implements Side.
func (s Stream) Send(c Chunk) error {
	_, err := s.stream.Write(c.Frame())
	return err
}

// SendEnd implements Side.
func (s Stream) SendEnd() error {
	_, err := s.stream.Write(EndFrame)
	return err
}

// SendReset closes the stream's direction before it resets the stream, so that the peer keeps what it has not read.
func (s Stream) SendReset() {
	s.LimitSend(time.Now().Add(deadAfter))
	if _, err := s.stream.Write(ResetFrame); err == nil {
		_ = s.stream.CloseWrite()
	}
	s.Abort()
}

// LimitSend implements Side.
func (s Stream) LimitSend(deadline time.Time) { _ = s.stream.SetWriteDeadline(deadline) }

// Close implements Side.
func (s Stream) Close() error { return s.stream.Close() }

// Abort implements Side.
func (s Stream) Abort() { _ = s.stream.Reset() }
