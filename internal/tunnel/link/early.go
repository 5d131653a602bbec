package link

import (
	"bytes"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
)

// maxEarly is how much of a TCP connection is sent before its cluster answers: TCP's initial window (RFC 6928).
const maxEarly = 16 << 10

// Early is what a client has sent before a cluster accepted its connection. It goes along with the request, which saves
// a round trip, and is kept for the next cluster in case this one refuses.
type Early struct {
	frames     []byte
	bytes      atomic.Int64 // of payload
	clientGone bool
	buffer     *account.Buffer // may be nil

	client interface{ SetReadDeadline(time.Time) error } // interrupts from
	from   Side                                          // nil: nothing follows
}

// EarlyBytes returns early data with the start of b, which is at most 16 KiB. Len says how much.
func EarlyBytes(b []byte) *Early {
	e := &Early{}
	if b = b[:min(len(b), maxEarly)]; len(b) > 0 {
		e.frames = append(make(Chunk, HeaderSize), b...).Frame()
		e.bytes.Store(int64(len(b)))
	}
	return e
}

// EarlyFrom returns early data that is read from a client's side while a request waits for its response.
func EarlyFrom(client interface{ SetReadDeadline(time.Time) error }, from Side) *Early {
	return &Early{client: client, from: from}
}

// ChargeTo charges the data that is read from now on.
func (e *Early) ChargeTo(b *account.Buffer) { e.buffer = b }

// Len returns how many bytes of the client it has.
func (e *Early) Len() int { return int(e.bytes.Load()) }

// ClientGone reports whether the client has reset its connection.
func (e *Early) ClientGone() bool { return e.clientGone }

// After returns a request's frame, followed by those of the data.
func (e *Early) After(r Request) []byte { return append(r.Frame(), e.frames...) }

// Forward sends the client's further data to w until stop is called. It calls gone if the client resets its connection.
func (e *Early) Forward(w io.Writer, gone func()) (stop func()) {
	if e.from == nil {
		return func() {}
	}
	_ = e.client.SetReadDeadline(time.Time{}) // Read has the error
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for len(e.frames) < maxEarly {
			c, err := e.from.Receive(maxEarly - len(e.frames))
			if err != nil {
				if e.clientGone = !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded); e.clientGone {
					gone()
				}
				return
			}
			e.frames = append(e.frames, c.Frame()...)
			if e.buffer != nil {
				e.buffer.Add(len(c))
			}
			e.bytes.Add(int64(len(c.Payload())))
			_, err = w.Write(c)
			c.Release()
			if err != nil {
				return // the response says more
			}
		}
	}()
	return func() {
		_ = e.client.SetReadDeadline(time.Unix(1, 0)) // wakes the goroutine
		<-stopped
		_ = e.client.SetReadDeadline(time.Time{})
	}
}

// Replay sends the payloads to a socket.
func (e *Early) Replay(to Side) error {
	for rest := e.frames; len(rest) > 0; {
		size, _ := ReadLength(bytes.NewReader(rest)) // we have written them
		if size == FrameEmpty {
			size = 0
		}
		if err := to.Send(rest[:HeaderSize+size]); err != nil {
			return err
		}
		rest = rest[HeaderSize+size:]
	}
	return nil
}
