package proxy

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/linkv1"
)

// replyGrace is how long after a client's end a connection without a reply counts as failed.
const replyGrace = time.Second

// Stream is a connection or flow that a server has accepted. It holds its resources until its Conn is closed.
type Stream struct {
	t *Tunnel
	record
	path
	upstream    *Upstream
	server      netip.AddrPort
	hasSent     bool // early data
	releaseSlot func()
}

// path is how a stream reaches its server.
type path struct {
	remote    link.Side        // a stream of a shared link, or a socket
	release   func(clean bool) // frees it
	isCurrent func() bool      // see server
	judged    Attempt          // zero for an Upstream
	v1        *linkv1.Link     // instead of all that, in protocol 1

	deniedElsewhere bool                  // see Connection
	incarnation     discovery.Incarnation // of a remote cluster; zero for the local one
}

// Cluster returns the cluster that serves the stream.
func (s *Stream) Cluster() string { return s.serverCluster }

// Server returns the server that has accepted the stream. It is zero unless Upstream.Server was set, and the cluster understands that.
func (s *Stream) Server() netip.AddrPort { return s.server }

// isOutdated reports whether the name of the stream's cluster has passed to another cluster. A stream from before
// an upgrade may lack the instance, and then relies on its link to drain.
func (s *Stream) isOutdated() bool {
	return s.incarnation != discovery.Incarnation{} && s.incarnation.Contradicts(s.t.cfg.IncarnationOf(s.serverCluster))
}

func (s *Stream) end() {
	s.t.opened.remove(s)
	s.t.recordEnd(&s.record)
	s.releaseSlot()
}

// track returns the stream's bridge, which tells the outlier detection how it goes. untrack ends the stream.
func (s *Stream) track(local link.Side) (_ *bridge, untrack func(clean bool)) {
	var judged atomic.Bool
	r := &bridge{local: local, remote: s.remote, to: s.to, cluster: s.serverCluster, deniedElsewhere: s.deniedElsewhere, pinned: s.upstream != nil && s.upstream.Pinned}
	t, to := s.t, &r.to.Target // each closure would keep a copy for as long as the connection is open
	r.onReply = func() {
		judged.Store(true)
		s.judged.End(outlier.Succeeded)
	}
	// A client that neither sends nor waits has only checked the port. A datagram needs no reply.
	judge := func() {
		switch {
		case judged.Load():
		case !r.remoteFirst.Load() && (to.UDP || !s.hasSent && r.chunks.Load() == 0):
			s.judged.End(outlier.Unknown)
		case judged.Swap(true):
		case r.remoteFirst.Load():
			s.judged.unanswered(outlier.Failed)
		default:
			s.judged.unanswered(outlier.TimedOut)
		}
	}
	r.onLocalEnd = func(reset bool) {
		switch {
		case judged.Load():
		case reset && !r.remoteFirst.Load() && time.Since(r.began) < replyGrace: // the server had no chance
			judged.Store(true)
			s.judged.End(outlier.Unknown)
		default: // a server that hangs does not close its side either. A late reply still clears the cluster
			time.AfterFunc(replyGrace, judge)
		}
	}
	if to.UDP {
		r.isCurrent = func() bool {
			routed := slices.ContainsFunc(t.cfg.Router.Route(*to, to.Client.Addr()), func(p Peer) bool {
				return p.Cluster == r.cluster && !p.Incarnation.Contradicts(s.incarnation)
			})
			return routed && (s.isCurrent == nil || s.isCurrent())
		}
	}
	return r, t.track(r, directionOut, func(clean bool) {
		judge()
		s.release(clean)
		s.end()
	})
}

// Conn reads and writes the bytes of a TCP stream, in the caller's goroutines. Limits, metrics and outlier ejection apply as to
// a client's socket. One Read may run at a time. There are no deadlines: Close interrupts Read and Write.
type Conn struct {
	stream *Stream
	r      *bridge
	close  func()

	unread  link.Chunk
	offset  int // in its payload
	replied bool
	readErr error

	writing sync.Mutex
	sentEnd bool
}

// Conn returns the stream's bytes. Call it once, right after Open.
func (s *Stream) Conn() *Conn {
	if s.v1 != nil {
		s.remote, s.release = s.t.v1.Side(s.v1), func(bool) {}
	}
	r, untrack := s.track(nil)
	c := &Conn{stream: s, r: r}
	s.t.active.Add(1)
	c.close = sync.OnceFunc(func() {
		isIdle := c.writing.TryLock()
		finish := func() {
			defer s.t.active.Add(-1)
			clean := c.finish(isIdle)
			noteEnd(r.to, accesslog.ClientReset)
			noteResult(r.to, clean)
			untrack(clean)
		}
		if !s.t.spawn(finish) { // a stalled server may delay it
			finish()
		}
	})
	return c
}

// Read returns io.EOF only if the server has ended its direction regularly, and all its bytes have arrived.
func (c *Conn) Read(b []byte) (int, error) {
	if c.unread == nil && c.readErr == nil {
		c.unread, c.readErr = c.receive()
	}
	if c.readErr != nil {
		return 0, c.readErr
	}
	n := copy(b, c.unread.Payload()[c.offset:])
	if c.offset += n; c.offset == len(c.unread.Payload()) {
		c.unread.Release()
		c.unread, c.offset = nil, 0
	}
	return n, nil
}

func (c *Conn) receive() (link.Chunk, error) {
	r := c.r
	chunk, err := r.remote.Receive(link.MaxSegment)
	if err != nil {
		r.noteRemoteEnd()
		if errors.Is(err, io.EOF) {
			r.ended.Add(1)
		} else {
			r.noteBroken(r.remote)
			r.closeDone()
		}
		return nil, err
	}
	if !c.replied {
		c.replied = true
		r.onReply()
	}
	r.chunks.Add(1)
	r.received.Add(float64(len(chunk.Payload())))
	return chunk, nil
}

// Write waits until the stream has room for all of b.
func (c *Conn) Write(b []byte) (n int, _ error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.sentEnd {
		return 0, net.ErrClosed
	}
	for part := range slices.Chunk(b, link.MaxSegment) {
		if err := c.r.send(c.r.remote, append(link.NewChunk(len(part))[:link.HeaderSize], part...), c.r.sent); err != nil {
			c.r.noteBroken(c.r.remote)
			c.r.closeDone()
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// IsReusable reports whether the stream should get further requests.
func (c *Conn) IsReusable() bool {
	if c.stream.isOutdated() {
		return false
	}

	stream, shared := c.r.remote.(*link.Stream)
	return c.r.done.Err() == nil && (!shared || stream.IsReusable())
}

// IsLinkLost reports whether the stream has ended with its link.
func (c *Conn) IsLinkLost() bool {
	stream, shared := c.r.remote.(*link.Stream)
	return shared && stream.IsLinkLost()
}

// CloseWrite ends the direction to the server.
func (c *Conn) CloseWrite() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.sendEnd()
}

func (c *Conn) sendEnd() error {
	if c.sentEnd {
		return nil
	}
	c.sentEnd = true
	c.r.ended.Add(1) // first, because the server may answer with its own end at once
	c.r.onLocalEnd(false)
	err := c.r.remote.SendEnd()
	if err != nil {
		c.r.closeDone()
	}
	return err
}

// Close ends the stream. As with a TCP socket, unread input or a Write that is under way makes that a reset, which may drop what was
// written. To deliver everything, call CloseWrite and read to io.EOF first.
func (c *Conn) Close() error {
	c.close()
	return nil
}

// finish closes the remote side, and reports whether that was without a reset. isIdle says that the caller has locked writing.
func (c *Conn) finish(isIdle bool) (clean bool) {
	r := c.r
	if isIdle {
		defer c.writing.Unlock()
		r.remote.LimitSend(time.Now().Add(link.ConnectTimeout))
		clean = r.done.Err() == nil && c.sendEnd() == nil
	}
	r.closeDone()
	switch {
	case !clean:
		r.remote.Abort()
	case r.ended.Load() == 2:
		_ = r.remote.Close()
	default: // the server's further bytes have no reader
		r.remote.SendReset()
	}
	return clean
}
