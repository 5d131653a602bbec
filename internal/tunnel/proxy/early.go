package proxy

import (
	"bytes"
	"errors"
	"io"
	"os"
	"time"
)

// maxEarly is how much of a TCP connection is sent before its cluster answers: TCP's initial window (RFC 6928).
const maxEarly = 16 << 10

// earlyData is what a client has sent before a cluster accepted its connection. It goes along with the request, which saves
// a round trip, and is kept for the next cluster in case this one refuses.
type earlyData struct {
	frames     []byte
	bytes      int // of payload
	clientGone bool
}

// forward sends the data of a client, whose side is from, to w until stop is called. It calls gone if the client resets its connection.
func (e *earlyData) forward(client endpoint, from side, w io.Writer, gone func()) (stop func()) {
	_ = client.SetReadDeadline(time.Time{}) // Read has the error
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for len(e.frames) < maxEarly {
			c, err := from.receive(maxEarly - len(e.frames))
			if err != nil {
				if e.clientGone = !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded); e.clientGone {
					gone()
				}
				return
			}
			e.frames, e.bytes = append(e.frames, c.frame()...), e.bytes+len(c.payload())
			_, err = w.Write(c)
			c.release()
			if err != nil {
				return // the response says more
			}
		}
	}()
	return func() {
		_ = client.SetReadDeadline(time.Unix(1, 0)) // wakes the goroutine
		<-stopped
		_ = client.SetReadDeadline(time.Time{})
	}
}

// replay sends the payloads to a socket.
func (e *earlyData) replay(to side) error {
	for rest := e.frames; len(rest) > 0; {
		size, _ := readLength(bytes.NewReader(rest)) // we have written them
		if size == frameEmpty {
			size = 0
		}
		if err := to.send(rest[:headerSize+size]); err != nil {
			return err
		}
		rest = rest[headerSize+size:]
	}
	return nil
}
