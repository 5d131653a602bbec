// Package linkv1 speaks protocol 1 of the tunnel, which carries one connection at a time on each link. It stays for releases
// that have no other, and gets only security fixes.
//
// The handshake, the messages and the frames are those of package link.
package linkv1

import (
	"errors"
	"io"
	"os"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

const (
	// maxSilence is when an idle link without a heartbeat is given up, and how long a response may take.
	maxSilence = 5 * time.Second
	// writeTimeout is how long the kernel may take to send a few bytes.
	writeTimeout = 10 * time.Second
)

// Link is a link of protocol 1.
type Link struct {
	*link.Link

	// At the dialing end:
	reply     <-chan reply  // to the next request
	ready     chan struct{} // closed at the first heartbeat: the peer has accepted the link
	returning bool          // to the pool, when the peer is ready; guarded by Pool.mu
	idleSince time.Time
}

// NewLink wraps a link on which protocol 1 was selected.
func NewLink(l *link.Link) *Link { return &Link{Link: l, ready: make(chan struct{})} }

type reply struct {
	link.Response
	err error
}

// send writes frames that are no part of a connection's bytes.
func (l *Link) send(frames []byte) error {
	if err := l.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	if _, err := l.Write(frames); err != nil {
		return err
	}
	return l.SetWriteDeadline(time.Time{})
}

// nextLength reads the header of the next frame within a time, and leaves maxSilence for its payload.
func (l *Link) nextLength(within time.Duration) (int, error) {
	if err := l.SetReadDeadline(time.Now().Add(within)); err != nil {
		return 0, err
	}
	size, err := link.ReadLength(l)
	if err != nil {
		return 0, err
	}
	return size, l.SetReadDeadline(time.Now().Add(maxSilence))
}

// awaitResponse waits at the dialing end for the response to the next request. It calls onHeartbeat meanwhile.
func (l *Link) awaitResponse(onHeartbeat func()) (link.Response, error) {
	for {
		size, err := l.nextLength(maxSilence)
		if err != nil {
			return link.Response{}, err
		}
		if size != link.FrameEmpty {
			return link.ReadPayload(l, size, link.ParseResponse)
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
func (l *Link) awaitRequest(leaving func() bool) (r link.Request, err error) {
	for !leaving() && !l.IsStale() {
		if err := l.send(link.EmptyFrame); err != nil {
			return r, err
		}
		size, err := l.nextLength(link.Heartbeat)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) || err == nil && size == link.FrameEmpty:
			continue
		case err != nil:
			return r, err
		}
		if r, err = link.ReadPayload(l, size, link.ParseRequest); r.Drain {
			err = link.ErrMessage
		}
		if err != nil || !leaving() && !l.IsStale() {
			return r, err
		}
	}
	return r, link.ErrLeaving
}

// discard reads what the dialing end has sent of a refused connection.
func (l *Link) discard() error {
	for left := 2 * link.FrameSize; left > 0; {
		size, err := l.nextLength(maxSilence)
		switch {
		case err != nil:
			return err
		case size == link.FrameEnd || size == link.FrameReset:
			return nil
		case size == link.FrameEmpty:
			size = 0
		}
		if _, err := io.CopyN(io.Discard, l, int64(size)); err != nil {
			return err
		}
		left -= link.HeaderSize + size
	}
	return link.ErrFrame
}

// Serve takes the requests of an accepted link, one after another. handle reports whether the link can take another one.
// An error is a violation of the protocol.
func (l *Link) Serve(verdict link.Response, leaving func() bool, handle func(link.Request) bool) error {
	for verdict.Status == link.Accepted {
		r, err := l.awaitRequest(leaving)
		switch {
		case errors.Is(err, link.ErrLeaving):
			verdict = link.Response{Status: link.Draining}
		case errors.Is(err, link.ErrMessage) || errors.Is(err, link.ErrFrame):
			return err
		case err != nil, !handle(link.Request{Target: r.Target, Trace: r.Trace}):
			return nil
		}
	}
	l.Respond(verdict) // a request that is under way can be tried elsewhere
	return nil
}

// Respond sends a response, and discards the early data of a request that it does not accept. It reports whether the link works.
func (l *Link) Respond(r link.Response) bool {
	return l.send(r.Frame()) == nil && (r.Status == link.Accepted || l.discard() == nil)
}
