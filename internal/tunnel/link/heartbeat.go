package link

import (
	"sync/atomic"
	"time"
)

const (
	// Heartbeat is how often the dialing end pings a link that is in use.
	Heartbeat = time.Second
	// idleHeartbeat replaces it after idleAfter without traffic. Some load balancers forget a connection after 10 s.
	idleHeartbeat, idleAfter = 5 * time.Second, 10 * time.Second
	// FailoverTimeout is how long a connection waits for a cluster if it has another one to try, on a short path.
	FailoverTimeout = 5 * time.Second
	// ConnectTimeout is how long a connection waits for its last cluster. Most clients give up sooner.
	ConnectTimeout = time.Minute

	// The times below are for a reply, in addition to two round trips.

	// lateAfter is when a link gets no new streams for the moment. It is Linux's minimum retransmission timeout, so one lost packet
	// is tolerated.
	lateAfter = 200 * time.Millisecond
	// unusableAfter is when it is replaced.
	unusableAfter = 2 * time.Second
	// SilentAfter is when a link or a server counts as dead, so that connections with an alternative are reset.
	SilentAfter = 10 * time.Second
	// deadAfter is the silence after which a link is closed. TCP retransmits 25 s and 51 s after a loss, so connections
	// survive an outage of 50 s.
	deadAfter = 55 * time.Second
)

// heartbeat knows whether a link's peer answers, and how fast. Its times are since started.
type heartbeat struct {
	started     time.Time
	lastRead    atomic.Int64
	asked       atomic.Int64 // when the first ping or stream was sent after lastRead; 0: none was
	rtt, minRTT atomic.Int64 // minRTT is 0 until one was measured
	moved       atomic.Int64 // bytes of streams in both directions, since the last heartbeat
}

func (h *heartbeat) init(rtt time.Duration) {
	h.started = time.Now().Add(-time.Millisecond) // a time of 0 has a meaning, and so has the ID of the multiplexer's own ping
	h.rtt.Store(int64(rtt))
	h.lastRead.Store(int64(h.now()))
}

func (h *heartbeat) now() time.Duration { return time.Since(h.started) }

func (h *heartbeat) noteArrival(payload int) {
	h.lastRead.Store(int64(h.now()))
	h.asked.Store(0)
	h.moved.Add(int64(payload))
}

func (h *heartbeat) expectReply() { h.asked.CompareAndSwap(0, int64(h.now())) }

// newPing returns the ID of a ping, which is its time in microseconds.
func (h *heartbeat) newPing() uint32 {
	h.expectReply()
	return uint32(h.now().Microseconds())
}

func (h *heartbeat) notePong(id uint32) {
	sample := int64(time.Duration(uint32(h.now().Microseconds())-id)*time.Microsecond + 1)
	if id == 0 || sample > int64(SilentAfter) { // that was an outage
		return
	}
	if lowest := h.minRTT.Load(); lowest == 0 || sample < lowest {
		h.minRTT.Store(sample)
		h.rtt.Store(sample)
	}
	h.rtt.Store((h.rtt.Load() + sample) / 2)
}

func (h *heartbeat) roundTrip() time.Duration { return time.Duration(h.rtt.Load()) }

// queueDelay returns how much longer a round trip takes now than on the empty link.
func (h *heartbeat) queueDelay() time.Duration { return h.roundTrip() - time.Duration(h.minRTT.Load()) }

// silence returns how long nothing has arrived.
func (h *heartbeat) silence() time.Duration { return h.now() - time.Duration(h.lastRead.Load()) }

// unanswered returns how long a reply has been awaited.
func (h *heartbeat) unanswered() time.Duration {
	if asked := h.asked.Load(); asked != 0 {
		return h.now() - time.Duration(asked)
	}
	return 0
}

// isOverdue reports whether a reply has taken a margin longer than two round trips.
func (h *heartbeat) isOverdue(margin time.Duration) bool {
	return h.unanswered() > 2*h.roundTrip()+margin
}

// isSilent reports whether the peer counts as dead. An idle link may have been asked only late in its silence.
func (h *heartbeat) isSilent() bool {
	return h.silence() >= SilentAfter && h.isOverdue(SilentAfter-idleHeartbeat-Heartbeat)
}
