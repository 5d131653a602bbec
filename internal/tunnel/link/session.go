package link

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"
)

const (
	// Heartbeat is how often both ends ping each other. It also keeps NATs from forgetting the link.
	Heartbeat = time.Second
	// overdueAfter is the silence after which a link gets no new streams.
	overdueAfter = 3 * Heartbeat
	// replyMargin is how much longer than two round trips a new stream may go unacknowledged before its link gets no more.
	// It is Linux's minimum retransmission timeout, so one lost packet is tolerated.
	replyMargin = 200 * time.Millisecond
	// FailoverTimeout is how long a connection waits for a cluster if it has another one to try.
	FailoverTimeout = 5 * time.Second
	// ConnectTimeout is how long a connection waits for its last cluster. Most clients give up sooner.
	ConnectTimeout = time.Minute
	// deadAfter is the silence after which a link is closed. TCP retransmits 25 s and 51 s after a loss, so connections
	// survive an outage of 50 s.
	deadAfter = 55 * time.Second
	// initialWindow is fixed by the multiplexer's protocol.
	initialWindow = 256 << 10
	// maxWindow is for 2.5 Gbit/s over a round trip of 50 ms.
	maxWindow = 16 << 20
	// pathRate, in bytes per second, bounds a window to twice what 5 Gbit/s keep in flight. The multiplexer would also grow
	// it for the delay in its own queues, which only gives a stalled reader more to hold.
	pathRate = 1250e6
	// OpenBacklog is how many streams of a link can be opened within one round trip.
	OpenBacklog = 1024
)

// session is a link of protocol 2.
type session struct {
	*Link
	mux      *yamux.Session
	out      *batchWriter
	lastRead atomic.Int64 // since started
	asked    atomic.Int64 // since started: when the first stream was opened after lastRead; 0: none was
	started  time.Time
	minRTT   atomic.Int64
	moved    atomic.Int64 // bytes in both directions
}

// newSession starts the multiplexer on a link.
func (set *Set) newSession(l *Link, start func(net.Conn, *yamux.Config, func() (yamux.MemoryManager, error)) (*yamux.Session, error)) (*session, error) {
	c := yamux.DefaultConfig()
	c.LogOutput = io.Discard // errors reach the streams
	c.EnableKeepAlive, c.MeasureRTTInterval, c.ConnectionWriteTimeout = false, Heartbeat, 2*deadAfter
	c.AcceptBacklog, c.MaxIncomingStreams = OpenBacklog, uint32(set.MaxStreams)
	c.ReadBufSize, c.MaxStreamWindowSize = 0, maxWindow // TLS has a buffer
	s := &session{Link: l, out: newBatchWriter(l), started: time.Now()}
	var err error
	if s.mux, err = start(s, c, func() (yamux.MemoryManager, error) { return &window{budget: &set.windows, session: s}, nil }); err != nil {
		_ = l.Close()
	}
	return s, err
}

// Read implements net.Conn for the multiplexer.
func (s *session) Read(b []byte) (int, error) {
	n, err := s.ReadRecords(b)
	if n > 0 {
		s.lastRead.Store(int64(time.Since(s.started)))
		s.asked.Store(0)
		s.moved.Add(int64(n))
	}
	return n, err
}

// Write implements net.Conn for the multiplexer.
func (s *session) Write(b []byte) (int, error) {
	s.moved.Add(int64(len(b)))
	return s.out.Write(b)
}

// silence returns how long nothing has arrived.
func (s *session) silence() time.Duration {
	return time.Since(s.started) - time.Duration(s.lastRead.Load())
}

// open opens a stream, which the peer's multiplexer acknowledges at once, however slow its server is.
func (s *session) open(ctx context.Context) (*yamux.Stream, error) {
	s.asked.CompareAndSwap(0, max(1, int64(time.Since(s.started))))
	return s.mux.OpenStream(ctx)
}

// isReplyOverdue reports whether nothing has arrived in time after a stream was opened.
func (s *session) isReplyOverdue() bool {
	asked := time.Duration(s.asked.Load())
	return asked != 0 && time.Since(s.started)-asked > 2*s.mux.RTT()+replyMargin
}

// pathWindow returns the largest useful window, from the lowest round-trip time so far.
func (s *session) pathWindow() int64 {
	rtt := s.mux.RTT()
	if lowest := time.Duration(s.minRTT.Load()); lowest > 0 && lowest < rtt {
		rtt = lowest
	}
	s.minRTT.Store(int64(rtt))
	return max(int64(rtt.Seconds()*pathRate), 2*initialWindow) // the initial one costs a tenth of the throughput
}

// sendDrain tells the peer that the link takes no more streams. It arrives after all that was written before.
func (s *session) sendDrain(ctx context.Context) {
	if stream, err := s.mux.OpenStream(ctx); err == nil { // otherwise the link is closed
		_, _ = stream.Write(Request{Drain: true}.Frame())
		_ = stream.Close()
	}
}

// supervise calls check every heartbeat until the link is closed. It closes a link that is dead.
func (s *session) supervise(check func()) {
	defer func() { _ = s.mux.Close() }()
	tick := time.NewTicker(Heartbeat)
	defer tick.Stop()
	for s.silence() < deadAfter {
		select {
		case <-s.mux.CloseChan():
			return
		case <-tick.C:
			s.pathWindow() // samples the round-trip time, also while the link is idle
			check()
		}
	}
}

// windowBudget bounds how far the receive windows of all streams together grow beyond their initial 256 KiB.
type windowBudget struct {
	limit int64
	used  atomic.Int64
}

// window is one stream's share of the budget. It implements yamux.MemoryManager.
type window struct {
	budget  *windowBudget
	session *session
	grown   atomic.Int64
	done    atomic.Bool
}

var errNoWindow = errors.New("no memory for a larger window")

// ReserveMemory always grants the initial window, which has the highest priority: an error would close the whole link.
func (w *window) ReserveMemory(size int, priority uint8) error {
	if priority == math.MaxUint8 {
		return nil
	}
	if initialWindow+w.grown.Load()+int64(size) > w.session.pathWindow() {
		return errNoWindow
	}
	w.grown.Add(int64(size))
	if w.budget.used.Add(int64(size)) > w.budget.limit {
		w.ReleaseMemory(size)
		return errNoWindow
	}
	if w.done.Load() { // a finished stream is still being read
		w.Done()
	}
	return nil
}

func (w *window) ReleaseMemory(size int) {
	w.grown.Add(-int64(size))
	w.budget.used.Add(-int64(size))
}

func (w *window) Done() {
	w.done.Store(true)
	w.budget.used.Add(-w.grown.Swap(0))
}
