package proxy

import (
	"errors"
	"io"
	"time"

	"github.com/libp2p/go-yamux/v5"
)

var errReset = errors.New("connection reset at the remote end")

// streamSide is a stream of a shared link. Ends and resets are frames, because a reset of the multiplexer discards what has
// not been read: a client must get the response that a server sent before its reset.
type streamSide struct{ stream *yamux.Stream }

// Read ignores an error that comes with bytes. It is about a window update, and the bytes that follow may all be here.
func (s streamSide) Read(b []byte) (int, error) {
	n, err := s.stream.Read(b)
	if n > 0 {
		return n, nil
	}
	return 0, err
}

func (s streamSide) receive(int) (chunk, error) {
	size, err := readLength(s)
	switch {
	case err != nil, size == frameReset:
		return nil, errReset
	case size == frameEnd:
		return nil, io.EOF
	case size == frameEmpty:
		size = 0
	}
	c := newChunk(size)[:headerSize+size]
	if _, err := io.ReadFull(s, c.payload()); err != nil {
		c.release()
		return nil, errReset
	}
	return c, nil
}

func (s streamSide) waitGone(<-chan struct{}) error {
	if _, err := readLength(s); err != io.EOF { //nolint:errorlint // errors that wrap it are about the link
		return errReset
	}
	return nil
}

func (s streamSide) send(c chunk) error {
	_, err := s.stream.Write(c.frame())
	return err
}

func (s streamSide) sendEnd() error {
	_, err := s.stream.Write(endFrame)
	return err
}

// sendReset closes the stream's direction before it resets the stream, so that the peer keeps what it has not read.
func (s streamSide) sendReset() {
	s.limitSend(time.Now().Add(deadAfter))
	if _, err := s.stream.Write(resetFrame); err == nil {
		_ = s.stream.CloseWrite()
	}
	s.abort()
}

func (s streamSide) limitSend(deadline time.Time) { _ = s.stream.SetWriteDeadline(deadline) }
func (s streamSide) close()                       { _ = s.stream.Close() }
func (s streamSide) abort()                       { _ = s.stream.Reset() }
