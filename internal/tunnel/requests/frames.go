package requests

import (
	"encoding/binary"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
)

// net/http answers HTTP/2's pings itself and does not report them, so through the tunnel neither end's keepalive would notice that
// the other has frozen. Pinging at a fixed interval is no remedy: gRPC servers disconnect clients that ping too often. So the tunnel
// looks at the frame headers, and pings one end whenever the other pings it.

const (
	// keepaliveAfter tells a keepalive from the pings with which gRPC measures bandwidth, and which follow data.
	keepaliveAfter = 5 * time.Second
	// pingTimeout is gRPC's default. ownPingTimeout is for a ping that neither end has asked for.
	pingTimeout, ownPingTimeout = 20 * time.Second, time.Minute

	frameHeaderSize = 9
)

// pingFrame is a PING. net/http ignores the acknowledgement of one that it has not sent.
var pingFrame = []byte("\x00\x00\x08\x06\x00\x00\x00\x00\x00" + "isthmus!")

// frameScanner finds the frame headers in one direction of an HTTP/2 connection.
type frameScanner struct {
	header    [frameHeaderSize]byte
	filled    int // bytes of header
	remaining int // bytes of the current payload
	// inHeaders is set within a header block, which no other frame may interrupt.
	inHeaders bool
}

func (s *frameScanner) scan(b []byte, visit func(http2.FrameHeader)) {
	for len(b) > 0 {
		skipped := min(s.remaining, len(b))
		s.remaining -= skipped
		copied := copy(s.header[s.filled:], b[skipped:])
		s.filled += copied
		b = b[skipped+copied:]
		if s.filled < frameHeaderSize {
			return
		}
		f := http2.FrameHeader{Length: binary.BigEndian.Uint32(s.header[:]) >> 8, Type: http2.FrameType(s.header[3]), Flags: http2.Flags(s.header[4])}
		s.filled = 0
		s.remaining = int(f.Length)
		s.inHeaders = (f.Type == http2.FrameHeaders || f.Type == http2.FrameContinuation) && !f.Flags.Has(http2.FlagHeadersEndHeaders)
		visit(f)
	}
}

func (s *frameScanner) isInPayload() bool { return s.remaining > 0 }

func (s *frameScanner) isBetweenFrames() bool {
	return s.filled == 0 && s.remaining == 0 && !s.inHeaders
}

// frameWatcher observes an HTTP/2 connection, and adds pings to what net/http writes. Its callbacks must not wait.
type frameWatcher struct {
	conn io.Writer
	// onFrame gets each header that arrives, and onKeepalive the pings that check whether the tunnel is alive.
	onFrame     func(http2.FrameHeader)
	onKeepalive func()
	// onSilence is called if a ping gets no response.
	onSilence func()

	incoming frameScanner
	// unanswered is the time of the last ping, until anything arrives.
	unanswered atomic.Pointer[time.Time]

	// writing is a lock with room for one. It is a channel because it is held while conn is written to.
	writing    chan struct{}
	outgoing   frameScanner
	isPingDue  atomic.Bool
	dataSentAt atomic.Int64 // in Unix seconds
}

// received takes the bytes that were read.
func (w *frameWatcher) received(b []byte) {
	if len(b) > 0 {
		w.unanswered.Store(nil)
	}
	w.incoming.scan(b, func(f http2.FrameHeader) {
		w.onFrame(f)
		isPing := f.Type == http2.FramePing && !f.Flags.Has(http2.FlagPingAck)
		if isPing && time.Since(time.Unix(w.dataSentAt.Load(), 0)) >= keepaliveAfter {
			w.onKeepalive()
		}
	})
}

func (w *frameWatcher) write(b []byte) (int, error) {
	w.writing <- struct{}{}
	w.outgoing.scan(b, func(f http2.FrameHeader) {
		if f.Type == http2.FrameData {
			w.dataSentAt.Store(time.Now().Unix())
		}
	})
	n, err := w.conn.Write(b)
	<-w.writing
	w.flushPing()
	return n, err
}

// ping calls onSilence unless something arrives in time. It does not wait.
func (w *frameWatcher) ping(timeout time.Duration) {
	sent := new(time.Now())
	if !w.unanswered.CompareAndSwap(nil, sent) {
		return
	}
	time.AfterFunc(timeout, func() {
		if w.unanswered.Load() == sent {
			w.onSilence()
		}
	})
	w.isPingDue.Store(true)
	go w.flushPing()
}

// flushPing writes a ping that is due. If a frame is being written, the write that completes it calls flushPing again.
func (w *frameWatcher) flushPing() {
	if !w.isPingDue.Load() {
		return
	}
	select {
	case w.writing <- struct{}{}:
		defer func() { <-w.writing }()
	default:
		return
	}

	if w.outgoing.isBetweenFrames() && w.isPingDue.Swap(false) {
		_, _ = w.conn.Write(pingFrame) // a failure shows when reading
	}
}
