package link

import (
	"math/bits"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
)

const (
	// initialWindow is fixed by the multiplexer's protocol.
	initialWindow = 256 << 10
	// maxWindow is for 2.5 Gbit/s over a round trip of 50 ms.
	maxWindow = 16 << 20
	// shortPathWindow and generousWindow are useful however short the round trip is: the two ends wait less often for each other. The
	// first adds a tenth to the throughput, and the second saves a tenth of the CPU time.
	shortPathWindow, generousWindow = 2 * initialWindow, 2 << 20
	// pathRate, in bytes per second, bounds a window to twice what 5 Gbit/s keep in flight. Growing it for the delay in queues
	// only gives a stalled reader more to hold.
	pathRate = 1250e6
	// unclaimedCost is charged to a link for each stream that no connection has claimed: its goroutine and its state.
	unclaimedCost = 8 << 10
	// segmentCost is what the multiplexer needs to keep a frame, beside its bytes.
	segmentCost = 32
)

// window is the receiving half of a stream's flow control, and charges what the stream holds.
type window struct {
	mu        sync.Mutex
	buffer    *account.Buffer // the link's, until a connection claims the stream; nil once it is closed
	size      int32
	held      int32         // bytes that have arrived, and were not read
	read      int32         // bytes that were read, and not granted again
	charged   int32         // for held
	fixed     int32         // charged until it is closed: unclaimedCost, and the multiplexer's list of frames, which never shrinks
	grantedAt time.Duration // since the link began
}

// noteArrival charges a frame before the multiplexer reads it.
func (s *Stream) noteArrival(size int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if size > int(s.size-s.held-s.read) {
		return errWindow
	}
	s.held += int32(size)
	s.charge(1<<bits.Len(uint(size-1)) + segmentCost)               // its buffers are powers of two
	if list := s.charged - 2*s.held; list > s.fixed+unclaimedCost { // many tiny frames
		s.chargeFixed(int(list - s.fixed))
	}
	return nil
}

func (s *Stream) charge(n int) {
	if s.buffer != nil {
		s.charged += int32(n)
		s.buffer.Add(n)
	}
}

func (s *Stream) chargeFixed(n int) {
	if s.buffer != nil {
		s.fixed += int32(n)
		s.buffer.Add(n)
	}
}

// noteRead frees bytes that were read, and lets the peer send more once half of the window is used.
func (s *Stream) noteRead(n int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n > int(s.held) { // they belong to an earlier stream with this number
		return errReused
	}
	s.charge(-int(int64(s.charged) * int64(n) / int64(s.held)))
	s.held, s.read = s.held-int32(n), s.read+int32(n)
	if s.read >= s.size/2 && s.buffer != nil {
		s.grant()
	}
	return nil
}

// grant sends the credit for what was read. It doubles a window that was used up within a few round trips.
func (s *Stream) grant() {
	link, credit := s.session, s.read
	isUsedUp := link.now()-s.grantedAt < 4*link.roundTrip()
	isClaimed := s.buffer != link.buffer
	mayGrow := isUsedUp && isClaimed && 2*int(s.size) <= link.usefulWindow()
	if mayGrow && link.set.Account.Take(account.Windows, s.buffer.Owner, int(s.size)) == account.Granted {
		credit, s.size = credit+s.size, 2*s.size
	}

	s.read, s.grantedAt = 0, link.now()
	link.sendControl(typeWindow, 0, s.id, uint32(credit))
}

// usefulWindow returns how far the windows of a link may grow. They never shrink, so short paths leave most of the memory to the long
// ones, which depend on it.
func (s *session) usefulWindow() int {
	least := shortPathWindow
	if s.set.Account.IsPlentiful(account.Windows) {
		least = generousWindow
	}
	return min(max(int(time.Duration(s.minRTT.Load()).Seconds()*pathRate), least), maxWindow)
}

// ChargeTo charges what the stream holds to a connection, instead of its link. Later calls must have the same owner.
func (s *Stream) ChargeTo(b *account.Buffer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buffer == nil {
		return
	}
	if s.buffer == s.session.buffer {
		s.chargeFixed(-unclaimedCost)
	}
	s.buffer.Add(-int(s.charged + s.fixed))
	s.buffer = b
	s.buffer.Add(int(s.charged + s.fixed))
}

// closeWindow returns all that the stream was charged.
func (s *Stream) closeWindow() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buffer != nil {
		s.session.set.Account.Return(account.Windows, s.buffer.Owner, int(s.size-initialWindow))
		s.buffer.Add(-int(s.charged + s.fixed))
		s.buffer = nil
	}
}

// hold charges a buffer that waits for the stream's bytes, until done is called.
func (s *Stream) hold(size int) (done func()) {
	s.mu.Lock()
	b := s.buffer
	s.mu.Unlock()
	if b == nil {
		return func() {}
	}
	b.Add(size)
	return func() { b.Add(-size) }
}
