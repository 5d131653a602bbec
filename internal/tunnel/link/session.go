package link

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
)

// A session stands between the multiplexer and TLS, and reads the header of each of its frames. The multiplexer opens and closes
// streams, and keeps their bytes in order. The session does the rest, because the library cannot say what it buffers, has one long
// queue for all streams, pings at a fixed rate, and loses credit when it grows a window.

// The header of a frame, as in the yamux specification.
const (
	muxHeaderSize = 12

	typeData, typeWindow, typePing = 0, 1, 2
	flagSYN, flagACK, flagRST      = 1, 2, 8
	// flagSilent and flagAwake are our own, on a window update without credit: the stream's server has stopped acknowledging, or does
	// so again. The multiplexer ignores flags that it does not know.
	flagSilent, flagAwake = 0x100, 0x200
)

type muxHeader [muxHeaderSize]byte

func newMuxHeader(kind byte, flags uint16, stream, length uint32) (h muxHeader) {
	h[1] = kind
	binary.BigEndian.PutUint16(h[2:], flags)
	binary.BigEndian.PutUint32(h[4:], stream)
	h.setLength(length)
	return h
}

func (h *muxHeader) kind() byte           { return h[1] }
func (h *muxHeader) flags() uint16        { return binary.BigEndian.Uint16(h[2:]) }
func (h *muxHeader) has(flag uint16) bool { return h.flags()&flag != 0 }
func (h *muxHeader) stream() uint32       { return binary.BigEndian.Uint32(h[4:]) }
func (h *muxHeader) length() uint32       { return binary.BigEndian.Uint32(h[8:]) }
func (h *muxHeader) setLength(n uint32)   { binary.BigEndian.PutUint32(h[8:], n) }

const linkLost = "link lost, and its connections are reset: the remote tunnel has stopped, or a proxy or firewall has closed it"

// openBacklog is how many streams of a link can be opened within one round trip.
const openBacklog = 1024

var (
	errWindow = errors.New("the peer has exceeded a stream's window")
	errReused = errors.New("the peer has opened a stream twice")
)

// session is a link of protocol 2.
type session struct {
	*Link
	set *Set
	mux *yamux.Session
	out *batchWriter
	// buffer has what waits to be sent, and the streams that no connection has claimed yet.
	buffer   *account.Buffer
	draining atomic.Bool // its pool gives it no new streams

	heartbeat
	pacer

	// Of the multiplexer's reading goroutine: the rest of a header, and of its payload.
	header  muxHeader
	unread  []byte
	payload int

	mu      sync.Mutex
	streams map[uint32]*Stream // nil when the link is closed
}

// newSession starts the multiplexer on a link. rtt is an estimate, or zero.
func (set *Set) newSession(l *Link, rtt time.Duration, start func(net.Conn, *yamux.Config, func() (yamux.MemoryManager, error)) (*yamux.Session, error)) (*session, error) {
	c := yamux.DefaultConfig()
	c.LogOutput = io.Discard // errors reach the streams
	c.EnableKeepAlive, c.MeasureRTTInterval, c.ConnectionWriteTimeout = false, math.MaxInt64, 2*deadAfter
	c.AcceptBacklog, c.MaxIncomingStreams = openBacklog, uint32(set.MaxStreams)
	c.ReadBufSize = 0 // TLS has a buffer
	// It always allows half of its window, so only ours applies.
	c.InitialStreamWindowSize, c.MaxStreamWindowSize = 4*maxWindow, 4*maxWindow
	s := &session{Link: l, set: set, out: newBatchWriter(l), streams: map[uint32]*Stream{}}
	s.buffer = set.Account.Buffer(account.Owner{Cluster: l.Peer.Cluster}, func() { _ = l.Close() })
	s.heartbeat.init(rtt)
	var err error
	if s.mux, err = start(s, c, nil); err != nil {
		s.buffer.Close()
		_ = l.Close()
	}
	return s, err
}

// Read implements net.Conn for the multiplexer.
func (s *session) Read(b []byte) (n int, err error) {
	if len(s.unread) == 0 && s.payload == 0 {
		if _, err = io.ReadFull(s.Link, s.header[:]); err != nil {
			return 0, err
		}
		s.noteArrival(0)
		if err = s.inspect(&s.header); err != nil {
			return 0, err
		}
		s.unread = s.header[:]
	}
	if len(s.unread) > 0 {
		n = copy(b, s.unread)
		s.unread = s.unread[n:]
		return n, nil
	}
	if n, err = s.ReadRecords(b[:min(len(b), s.payload)]); n > 0 {
		s.payload -= n
		s.noteArrival(n)
	}
	return n, err
}

// inspect applies the header of an incoming frame, before the multiplexer does.
func (s *session) inspect(h *muxHeader) error {
	if h.kind() == typePing && h.has(flagACK) {
		s.notePong(h.length())
	}
	if h.kind() > typeWindow {
		return nil
	}
	stream := s.find(h.stream())
	if h.has(flagSYN) {
		if stream != nil {
			return errReused
		}
		stream = s.register(h.stream())
	}
	if stream != nil {
		stream.noteFlags(h)
	}
	switch size := h.length(); {
	case h.kind() == typeWindow || size == 0:
	case size > maxWindow:
		return errWindow
	case stream == nil: // we have closed it, but the multiplexer may still have it
		h.setLength(0)
		_, err := io.CopyN(io.Discard, s.Link, int64(size))
		return err
	default:
		s.payload = int(size)
		return stream.noteArrival(s.payload)
	}
	return nil
}

// Write implements net.Conn for the multiplexer, which writes one whole frame at a time.
func (s *session) Write(b []byte) (int, error) {
	switch h := (*muxHeader)(b); {
	case h.kind() == typeData:
		size := int(h.length())
		s.moved.Add(int64(size))
		s.noteSent(s.Link, size)
		s.buffer.Add(-size)
		if stream := s.find(h.stream()); stream != nil {
			stream.noteSent(size)
		}
	case h.kind() != typeWindow:
	case h.has(flagRST):
		if stream := s.find(h.stream()); stream != nil { // the multiplexer has refused it
			stream.release()
		}
	case h.flags() == 0:
		return len(b), nil
	default:
		h.setLength(0) // see Stream.grant
	}
	return s.out.Write(b)
}

// SetWriteDeadline implements net.Conn for the multiplexer. The batchWriter sets it, because it writes our frames too.
func (*session) SetWriteDeadline(time.Time) error { return nil }

// sendControl sends a frame without a payload, ahead of the multiplexer's queue. It does not wait.
func (s *session) sendControl(kind byte, flags uint16, stream, length uint32) {
	h := newMuxHeader(kind, flags, stream, length)
	s.out.Queue(h[:])
}

func (s *session) find(id uint32) *Stream {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.streams[id]
}

// register adds a stream. It returns nil if the link is closed.
func (s *session) register(id uint32) *Stream {
	stream := newStream(s, id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams == nil {
		return nil
	}
	s.streams[id] = stream
	return stream
}

// open opens a stream, which the peer's multiplexer acknowledges at once, however slow its server is.
func (s *session) open(ctx context.Context) (*Stream, error) {
	s.expectReply()
	raw, err := s.mux.OpenStream(ctx)
	if err != nil {
		return nil, err
	}
	stream := s.register(raw.StreamID())
	if stream == nil {
		return nil, net.ErrClosed
	}
	stream.raw = raw
	return stream, nil
}

// accept returns the next stream that the peer has opened.
func (s *session) accept() (*Stream, error) {
	for {
		raw, err := s.mux.AcceptStream()
		if err != nil {
			return nil, err
		}
		if stream := s.find(raw.StreamID()); stream != nil && stream.raw == nil {
			stream.raw = raw
			return stream, nil
		}
		_ = raw.Reset() // the peer has used the number of an earlier stream
	}
}

// sendDrain tells the peer that the link takes no more streams. It arrives after all that was written before.
func (s *session) sendDrain(ctx context.Context) {
	if stream, err := s.open(ctx); err == nil { // otherwise the link is closed
		_, _ = stream.Write(Request{Drain: true}.Frame())
		_ = stream.Close()
	}
}

// supervise calls check every heartbeat until the link is closed, and pings if that returns true. It closes a link that is dead.
func (s *session) supervise(check func(moved int64) (ping bool)) {
	defer s.shutDown()
	tick := time.NewTicker(Heartbeat)
	defer tick.Stop()
	for ping := true; s.silence() < deadAfter; {
		if ping {
			s.sendControl(typePing, flagSYN, 0, s.newPing())
		}
		select {
		case <-s.mux.CloseChan():
			return
		case <-tick.C:
			ping = check(s.moved.Swap(0))
		}
	}
}

func (s *session) shutDown() {
	_ = s.mux.Close()
	s.mu.Lock()
	streams := s.streams
	s.streams = nil
	s.mu.Unlock()
	for _, stream := range streams {
		stream.noteGone()
	}
	s.buffer.Close()
}
