package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

const (
	// flowQueue bounds the bytes of one client port that wait to be carried. It holds the burst that arrives while a stream is opened.
	flowQueue = 1 << 20
	// queueCost is what a datagram counts in addition to its payload.
	queueCost = 64
)

// ForwardUDP carries the datagrams of a socket to a target, until the socket is closed or the process has to end.
func (t *Tunnel) ForwardUDP(c net.PacketConn, to Target) {
	to.UDP = true
	defer t.countListener()()
	defer context.AfterFunc(t.leaving, func() { _ = c.Close() })()
	if udp, ok := c.(*net.UDPConn); ok {
		_ = udp.SetReadBuffer(flowQueue) // the kernel may grant less
	}
	s := &udpSocket{conn: c, account: t.account, service: to.Service, flows: map[netip.AddrPort]*flow{}, drop: func(reason string, n int) {
		t.metrics.dropped.WithLabelValues(to.Service, reason).Add(float64(n))
	}}
	defer s.close()
	b := make([]byte, link.MaxPayload)
	for {
		n, from, err := c.ReadFrom(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		udp, ok := from.(*net.UDPAddr)
		if err != nil || !ok { // a client has closed its port (ICMP)
			continue
		}
		if f := s.enqueue(b[:n], udp); f != nil {
			t.noteClient()
			if !t.spawn(func() { t.forward(f, f, to, addrOf(udp)) }) {
				return
			}
		}
	}
}

// udpSocket sorts the datagrams that it receives by client port.
type udpSocket struct {
	conn    net.PacketConn
	account *account.Account
	service string
	drop    func(reason string, n int)

	mu    sync.Mutex // also for the flows' queues
	flows map[netip.AddrPort]*flow
}

// enqueue queues a datagram. It returns its flow if that is new.
func (s *udpSocket) enqueue(b []byte, from *net.UDPAddr) (added *flow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.flows[from.AddrPort()]
	if f == nil {
		f = &flow{socket: s, client: from, wake: make(chan struct{}, 1)}
		s.flows[from.AddrPort()], added = f, f
	}
	f.datagrams.Add(1)
	if f.queued >= flowQueue || s.account.Take(account.Datagrams, f.owner(), queueCost+len(b)) != account.Granted {
		s.drop(dropQueue, 1)
		return added
	}
	f.queue = append(f.queue, append(make(link.Chunk, link.HeaderSize, link.HeaderSize+len(b)), b...))
	f.queued += queueCost + len(b)
	wake.Notify(f.wake)
	return added
}

func (s *udpSocket) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.flows {
		f.closeLocked()
	}
}

// flow is the datagrams of one client port. It is a side of a bridge, and a socket.Conn whose Read and Write take one datagram each.
type flow struct {
	socket    *udpSocket
	client    *net.UDPAddr
	datagrams atomic.Int64  // from the client
	wake      chan struct{} // one of the fields below has changed

	// Guarded by the socket's lock.
	queue    []link.Chunk
	queued   int
	deadline time.Time
	closed   bool
}

// Datagrams counts those of the client, for protocol 1.
func (f *flow) Datagrams() int64 { return f.datagrams.Load() }

func (f *flow) owner() account.Owner {
	return account.Owner{Service: f.socket.service, Client: addrOf(f.client).Addr()}
}

// unqueue returns bytes that have left the queue to the account.
func (f *flow) unqueue(bytes int) {
	f.queued -= bytes
	f.socket.account.Return(account.Datagrams, f.owner(), bytes)
}

func (f *flow) Receive(int) (link.Chunk, error) {
	f.socket.mu.Lock()
	defer f.socket.mu.Unlock()
	for {
		var late <-chan time.Time
		switch {
		case f.closed:
			return nil, net.ErrClosed
		case !f.deadline.IsZero() && !time.Now().Before(f.deadline):
			return nil, os.ErrDeadlineExceeded
		case len(f.queue) > 0:
			c := f.queue[0]
			f.queue[0], f.queue = nil, f.queue[1:]
			f.unqueue(queueCost + len(c.Payload()))
			return c, nil
		case !f.deadline.IsZero():
			late = time.After(time.Until(f.deadline))
		}
		f.socket.mu.Unlock()
		select {
		case <-f.wake:
		case <-late:
		}
		f.socket.mu.Lock()
	}
}

func (f *flow) Read(b []byte) (int, error) {
	for {
		c, err := f.Receive(link.MaxPayload)
		if err != nil {
			return 0, err
		}
		if len(c.Payload()) <= len(b) {
			return copy(b, c.Payload()), nil
		}
		f.socket.drop(dropQueue, 1) // protocol 1 is short of buffers
	}
}

func (f *flow) Write(b []byte) (int, error) {
	n, err := f.socket.conn.WriteTo(b, f.client)
	if err != nil {
		f.socket.drop(dropSend, 1)
	}
	return n, err
}

func (f *flow) Send(c link.Chunk) error {
	_, _ = f.Write(c.Payload()) // a lost datagram does not end the flow
	return nil
}

// SetReadDeadline ends a Read at that time, also one that has begun.
func (f *flow) SetReadDeadline(at time.Time) error {
	f.socket.mu.Lock()
	defer f.socket.mu.Unlock()
	f.deadline = at
	wake.Notify(f.wake)
	return nil
}

// Close ends the flow. The client's next datagram begins a new one.
func (f *flow) Close() error {
	f.socket.mu.Lock()
	defer f.socket.mu.Unlock()
	f.closeLocked()
	return nil
}

func (f *flow) closeLocked() {
	if f.closed {
		return
	}
	delete(f.socket.flows, f.client.AddrPort())
	if len(f.queue) > 0 {
		f.socket.drop(dropClosed, len(f.queue))
	}
	f.unqueue(f.queued)
	f.closed, f.queue = true, nil
	wake.Notify(f.wake)
}

// A flow has no half-close and no reset: whatever ends a direction ends the flow.

func (f *flow) WaitGone(<-chan struct{}) error { return nil }
func (f *flow) SendEnd() error                 { return f.Close() }
func (f *flow) SendReset()                     { _ = f.Close() }
func (f *flow) LimitSend(time.Time)            {}
func (f *flow) Abort()                         { _ = f.Close() }
