package proxy

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// v1Tick is how often a connection without bytes shows that it lives. After three ticks of
// silence its other end has vanished. Load balancers forget idle connections after some
// minutes.
const v1Tick = 15 * time.Second

const (
	// v1BufferTime is how long a large buffer waits for more bytes.
	v1BufferTime = time.Second
	// v1QueryIdle is for how long a port of a client that has sent one datagram waits for another one.
	// Mostly that was a query with one answer, as in DNS, and the next one has its own port.
	v1QueryIdle = 5 * time.Second
	// v1IdleUDP bounds Limits.IdleUDP, because each flow holds a link.
	v1IdleUDP = time.Minute
	// v1BulkFrames is how many long frames in a row make a bulk transfer.
	v1BulkFrames = 64
)

// v1Conn is what a v1Bridge needs of its link.
type v1Conn interface {
	endpoint
	readRecords(b []byte) (int, error)
	writeRecords(b []byte, size int, buffer []byte) error
}

// v1Bridge joins an endpoint with a link of protocol 1. Each direction of the link ends with frameEnd or frameReset.
type v1Bridge struct {
	link  v1Conn
	local endpoint
	udp   bool
	idle  time.Duration // ends a connection without bytes

	buffers        *v1Buffers
	sent, received prometheus.Counter

	burst       int         // long frames that sendAll has sent without a pause
	moved       atomic.Bool // bytes since the last tick
	sentEnd     atomic.Bool // the end, or the reset, of what our endpoint says
	receivedEnd atomic.Bool // the end of what the other endpoint says
	broken      atomic.Bool // one of the endpoints was reset
}

// run carries bytes both ways until both directions have ended, and closes the endpoint.
// An error means that the link has failed and is closed.
func (c *v1Bridge) run() error {
	fail := func(err error) error {
		if err != nil { // wakes the other direction
			_ = c.link.Close()
			reset(c.local)
		}
		return err
	}
	in := make(chan error, 1)
	go func() { in <- fail(c.receiveAll()) }()
	err := errors.Join(fail(c.sendAll()), <-in)
	if c.broken.Load() {
		reset(c.local)
	} else {
		linger(c.local, -1)
		_ = c.local.Close()
	}
	return err
}

// sendAll carries bytes from the endpoint to the link.
func (c *v1Bridge) sendAll() error {
	waiting := 0
	if c.udp {
		waiting = maxPayload
	}
	b := c.buffers.get(waiting)
	defer func() { c.buffers.put(b) }()
	for last := time.Now(); ; {
		wait := v1Tick
		switch {
		case c.udp:
			wait = v1QueryIdle
		case len(b) > smallSize:
			wait = v1BufferTime
		}
		_ = c.local.SetReadDeadline(time.Now().Add(wait)) // Read has the error
		n, err := c.local.Read(b[headerSize:])
		full := headerSize+n == len(b)
		if n > 0 && !(c.udp && full) { // the system cuts a datagram that is longer
			binary.BigEndian.PutUint16(b, uint16(n))
			if err := c.write(b[:headerSize+n]); err != nil {
				return err
			}
			c.moved.Store(true)
			c.sent.Add(float64(n))
		}
		if full {
			b = c.buffers.swap(b, maxPayload)
		}
		switch {
		case err == nil:
		case errors.Is(err, os.ErrDeadlineExceeded):
			b, c.burst = c.buffers.swap(b, waiting), 0
			if c.moved.Swap(false) {
				last = time.Now()
			}
			idle := c.idle
			if f, ok := c.local.(*flow); ok && f.datagrams.Load() == 1 {
				idle = v1QueryIdle
			}
			if time.Since(last) >= idle {
				return c.finish(!c.udp)
			}
			if _, err := c.link.Write(emptyFrame); err != nil {
				return err
			}
		case errors.Is(err, syscall.ECONNREFUSED): // no server at the moment, of UDP
		case c.udp:
			return c.finish(false)
		default:
			return c.finish(!errors.Is(err, io.EOF) || aborted(c.local) && !c.receivedEnd.Load())
		}
	}
}

// finish ends the link's direction that sendAll has.
func (c *v1Bridge) finish(broken bool) error {
	c.sentEnd.Store(true)
	frame := endFrame
	if broken || c.broken.Load() {
		c.broken.Store(true)
		frame = resetFrame
	}
	_, err := c.link.Write(frame)
	return err
}

// receiveAll carries bytes from the link to the endpoint.
func (c *v1Bridge) receiveAll() error {
	for {
		if err := c.link.SetReadDeadline(time.Now().Add(3 * v1Tick)); err != nil {
			return err
		}
		size, err := readLength(c.link)
		switch {
		case err != nil:
			return err
		case size == frameEmpty:
			continue
		case size == frameReset:
			c.broken.Store(true)
			reset(c.local)
			return nil
		case size == frameEnd:
			c.receivedEnd.Store(true)
			if half, ok := c.local.(interface{ CloseWrite() error }); !ok || c.udp {
				_ = c.local.Close()
			} else if half.CloseWrite() != nil {
				c.broken.Store(true)
			}
			return nil
		}
		if err := c.deliver(size); err != nil {
			return err
		}
		c.moved.Store(true)
		c.received.Add(float64(size))
	}
}

// deliver carries the payload of one frame. Bytes of a stream leave as they arrive, a
// datagram in one piece. If the endpoint was reset, sendAll still reads what it had said
// before, and tells the other side.
func (c *v1Bridge) deliver(size int) error {
	b := c.buffers.get(size)
	defer func() { c.buffers.put(b) }()
	if c.udp {
		if len(b) < size {
			b = make([]byte, size)
		}
		if _, err := io.ReadFull(c.link, b[:size]); err != nil {
			return err
		}
		_, _ = c.local.Write(b[:size]) // datagrams may get lost
		return nil
	}
	for size > 0 {
		// The last Write may have taken as long as the endpoint liked.
		if err := c.link.SetReadDeadline(time.Now().Add(3 * v1Tick)); err != nil {
			return err
		}
		n, err := c.link.readRecords(b[:min(size, len(b))])
		if err != nil {
			return err
		}
		size -= n
		if c.broken.Load() {
			continue
		}
		if _, err := c.local.Write(b[:n]); err != nil {
			c.broken.Store(true)
			if c.sentEnd.Load() {
				return err // only the end of the link can tell the other side
			}
		}
	}
	return nil
}

// write sends a frame. Go keeps room for two of the largest TLS records that it has read while a link is open, so only
// a connection that sends without a pause gets the largest ones.
func (c *v1Bridge) write(frame []byte) error {
	if len(frame) <= recordSize {
		_, err := c.link.Write(frame)
		return err
	}
	buffer := c.buffers.get(maxPayload)
	defer c.buffers.put(buffer)
	size := recordSize
	if c.burst++; c.burst > v1BulkFrames {
		size = bulkSize
	}
	return c.link.writeRecords(frame, size, buffer)
}

// v1Buffers lends large buffers until too much memory is in use. Then all get small ones, which are slower.
type v1Buffers struct {
	limit int64
	lent  atomic.Int64
}

// get returns a buffer for that many bytes, or a smaller one.
func (p *v1Buffers) get(size int) []byte {
	if size > smallSize {
		if p.lent.Add(1) <= p.limit {
			return newChunk(maxPayload)[:frameSize]
		}
		p.lent.Add(-1)
	}
	return newChunk(0)
}

func (p *v1Buffers) put(b []byte) {
	if len(b) == frameSize {
		p.lent.Add(-1)
	}
	chunk(b).release()
}

// swap returns a buffer, and gets one for that many bytes.
func (p *v1Buffers) swap(b []byte, size int) []byte {
	p.put(b)
	return p.get(size)
}
