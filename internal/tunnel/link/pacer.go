package link

import (
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

const (
	// pacePeriod is the time over which a link's rate is measured. A quarter of what it has sent in one may wait in the kernel,
	// and another quarter in the multiplexer. So a new stream waits for about 50 ms of the others, at any rate.
	pacePeriod = 100 * time.Millisecond
	// minTurn and maxTurn bound what a stream sends at a time, with the header. Powers of two fill the multiplexer's buffers.
	minTurn, maxTurn = 4 << 10, 64 << 10
	// maxUnsent keeps the kernel busy for a millisecond at 10 Gbit/s.
	maxUnsent = 1 << 20
)

// pacer keeps the queues of a link short, so that its streams take turns.
type pacer struct {
	backlog atomic.Int64 // bytes that may wait in each queue
	waiting atomic.Int64 // streams that wait for their turn

	// Of the multiplexer's writing goroutine.
	periodBegan      time.Time
	sent, sentBefore int // in this period and the last
}

// noteSent counts a frame that the kernel is about to get.
func (p *pacer) noteSent(l *Link, size int) {
	if age := time.Since(p.periodBegan); age >= pacePeriod {
		p.periodBegan, p.sentBefore, p.sent = time.Now(), p.sent/int(age/pacePeriod), 0
	}
	p.sent += size
	backlog := floorPowerOfTwo(min(max(p.sent/4, p.sentBefore/4, minTurn), maxUnsent))
	if p.backlog.Swap(int64(backlog)) != int64(backlog) {
		socket.LimitUnsent(l.NetConn(), backlog)
	}
}

// turn returns how many bytes a stream may send at a time.
func (p *pacer) turn() int {
	return floorPowerOfTwo(min(max(int(p.backlog.Load()/(1+p.waiting.Load())), minTurn), maxTurn)) - muxHeaderSize
}

func floorPowerOfTwo(n int) int { return 1 << (bits.Len(uint(n)) - 1) }
