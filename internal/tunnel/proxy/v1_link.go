package proxy

import (
	"errors"
	"io"
	"os"
	"time"
)

const (
	// v1Silence is when an idle link without a heartbeat is given up, and how long a response may take.
	v1Silence = 5 * time.Second
	// v1WriteTimeout is how long the kernel may take to send a few bytes.
	v1WriteTimeout = 10 * time.Second
)

// v1Link is a link of protocol 1.
type v1Link struct {
	*link

	// At the dialing end:
	reply     <-chan v1Reply // to the next request
	ready     chan struct{}  // closed at the first heartbeat: the peer has accepted the link
	returning bool           // to the pool, when the peer is ready; guarded by v1Pool.mu
	idleSince time.Time
}

func newV1Link(l *link) *v1Link { return &v1Link{link: l, ready: make(chan struct{})} }

type v1Reply struct {
	response
	err error
}

// send writes frames that are no part of a connection's bytes.
func (l *v1Link) send(frames []byte) error {
	if err := l.SetWriteDeadline(time.Now().Add(v1WriteTimeout)); err != nil {
		return err
	}
	if _, err := l.Write(frames); err != nil {
		return err
	}
	return l.SetWriteDeadline(time.Time{})
}

// nextLength reads the header of the next frame within a time, and leaves v1Silence for its payload.
func (l *v1Link) nextLength(within time.Duration) (int, error) {
	if err := l.SetReadDeadline(time.Now().Add(within)); err != nil {
		return 0, err
	}
	size, err := readLength(l)
	if err != nil {
		return 0, err
	}
	return size, l.SetReadDeadline(time.Now().Add(v1Silence))
}

// awaitResponse waits at the dialing end for the response to the next request. It calls onHeartbeat meanwhile.
func (l *v1Link) awaitResponse(onHeartbeat func()) (response, error) {
	for {
		size, err := l.nextLength(v1Silence)
		if err != nil {
			return response{}, err
		}
		if size != frameEmpty {
			return readPayload(l, size, parseResponse)
		}
		select {
		case <-l.ready:
		default:
			close(l.ready)
		}
		onHeartbeat()
	}
}

// awaitRequest waits at the accepting end for the next request. It sends heartbeats from the start, to show that the link is
// ready for one.
func (l *v1Link) awaitRequest(leaving func() bool) (r request, err error) {
	for !leaving() && !l.isStale() {
		if err := l.send(emptyFrame); err != nil {
			return r, err
		}
		size, err := l.nextLength(heartbeat)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) || err == nil && size == frameEmpty:
			continue
		case err != nil:
			return r, err
		}
		if r, err = readPayload(l, size, parseRequest); r.drain {
			err = errMessage
		}
		if err != nil || !leaving() && !l.isStale() {
			return r, err
		}
	}
	return r, errLeaving
}

// discard reads what the dialing end has sent of a refused connection.
func (l *v1Link) discard() error {
	for left := 2 * frameSize; left > 0; {
		size, err := l.nextLength(v1Silence)
		switch {
		case err != nil:
			return err
		case size == frameEnd || size == frameReset:
			return nil
		case size == frameEmpty:
			size = 0
		}
		if _, err := io.CopyN(io.Discard, l, int64(size)); err != nil {
			return err
		}
		left -= headerSize + size
	}
	return errFrame
}
