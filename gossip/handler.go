package gossip

import "context"

// Handler receives the pool's messages. In a watcher, it is replica.Replica. Its methods run on one goroutine, in
// order of arrival, and may call the Pool. Messages queue while a method runs, and are dropped and counted if the
// queue is full.
type Handler interface {
	// HandleMessage handles a message. The sender may be a relay instead of the author. The handler owns msg. A message
	// may be delivered more than once.
	HandleMessage(sender string, msg []byte)

	// PeersChanged signals one or more changes of Members.
	PeersChanged()
}

// maxQueued bounds the Handler's queue. If 1,000 clusters publish at once, each message arrives about four times,
// spread over time. A full queue takes at most 18 MiB.
const maxQueued = 2048

// queueMessage queues a message for the handler, or drops it if the queue is full.
func (p *Pool) queueMessage(pkt Packet) {
	p.metrics.received.Inc()
	if !trySend(p.messages, pkt) {
		p.metrics.dropped.WithLabelValues(dropQueueFull).Inc()
	}
}

// deliver calls the handler until ctx ends.
func (p *Pool) deliver(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case m := <-p.messages:
			p.cfg.Handler.HandleMessage(m.Sender, m.Buf[1:]) // without the type byte
		case <-p.membersChanged:
			p.cfg.Handler.PeersChanged()
		}
	}
}

// trySend queues v without blocking. It returns false if the queue is full.
func trySend[T any](queue chan<- T, v T) bool {
	select {
	case queue <- v:
		return true
	default:
		return false
	}
}
