package proxy

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// flushTime is how long one side may take to accept the last bytes of the other side after that one was reset.
const flushTime = 5 * time.Second

// bridge joins a client or server of this cluster with a stream, or with another socket.
type bridge struct {
	local, remote  link.Side
	to             link.Request
	cluster        string // at the remote side
	sent, received prometheus.Counter
	buffer         *account.Buffer  // what it holds, and who is charged for that
	onReply        func()           // called for the first chunk of the remote side; may be nil
	onLocalEnd     func(reset bool) // called when the local side has ended its direction; may be nil
	isCurrent      func() bool      // reports whether a flow still goes to the right place; may be nil

	ended       atomic.Int32    // directions that have ended regularly
	done        context.Context // ends when either direction fails, or both have ended
	closeDone   context.CancelFunc
	remoteFirst atomic.Bool // the remote side ended or was reset before the local one
	chunks      atomic.Int64
	sending     atomic.Int32 // goroutines that wait in send
	delivering  atomic.Bool  // one of them for the local side
	expired     atomic.Bool

	deniedElsewhere bool // see Connection
	pinned          bool // see Upstream

	watch // guarded by the lock of its bridgeSet
}

// start carries each direction in a new goroutine: the caller's stack has grown by dialling, and an idle connection would keep it.
// When both have ended and the sides are closed, it calls done, and reports whether that was without a reset.
func (r *bridge) start(spawn func(func()) bool, done func(clean bool)) {
	var failed, otherDone atomic.Bool
	ended := func(err error) {
		if err != nil {
			failed.Store(true)
		}
		if !otherDone.Swap(true) {
			return
		}
		clean := !failed.Load() || r.ended.Load() == 2
		if noteResult(r.to, clean && !r.to.UDP); !clean {
			r.abort()
		}
		done(clean || r.expired.Load())
	}
	for _, direction := range []func(){
		func() { ended(r.pump(r.local, r.remote, r.received, r.onReply)) },
		func() { ended(r.pump(r.remote, r.local, r.sent, nil)) },
	} {
		if !spawn(direction) {
			r.reset(accesslog.Shutdown)
			ended(link.ErrLeaving)
		}
	}
}

// pump carries one direction.
func (r *bridge) pump(dst, src link.Side, bytes prometheus.Counter, first func()) error {
	for {
		c, err := src.Receive(link.MaxSegment)
		if err != nil {
			if src == r.remote {
				r.noteRemoteEnd()
			} else if r.onLocalEnd != nil {
				r.onLocalEnd(err != io.EOF) //nolint:errorlint // as in finish
			}
			return r.finish(dst, src, err)
		}
		if first != nil {
			first()
			first = nil
		}
		if err := r.send(dst, c, bytes); err != nil {
			r.noteBroken(dst)
			return r.failSend(src, err)
		}
	}
}

// send sends a chunk, counts it and releases it.
func (r *bridge) send(dst link.Side, c link.Chunk, bytes prometheus.Counter) error {
	if dst == r.local {
		r.delivering.Store(true)
		defer r.delivering.Store(false)
	}
	r.sending.Add(1)
	r.buffer.Add(cap(c))
	err := dst.Send(c)
	r.buffer.Add(-cap(c))
	r.sending.Add(-1)
	r.chunks.Add(1)
	bytes.Add(float64(len(c.Payload())))
	c.Release()
	return err
}

func (r *bridge) noteRemoteEnd() {
	if r.ended.Load() == 0 && r.done.Err() == nil {
		r.remoteFirst.Store(true)
	}
}

// failSend ends a direction whose receiver was reset. The other direction still delivers what that side had sent before.
func (r *bridge) failSend(src link.Side, err error) error {
	src.LimitSend(time.Now().Add(flushTime))
	r.closeDone()
	return err
}

// finish passes on how a direction has ended.
func (r *bridge) finish(dst, src link.Side, err error) error {
	if err != io.EOF { //nolint:errorlint // errors that wrap it are about the link
		r.noteBroken(src)
		r.closeDone()
		dst.SendReset()
		src.Abort()
		return err
	}
	if r.to.UDP {
		noteEnd(r.to, accesslog.Closed)
	}
	if err := dst.SendEnd(); err != nil {
		r.noteBroken(dst)
		return r.failSend(src, err)
	}
	if r.ended.Add(1) == 2 {
		r.closeDone()
		_ = dst.Close()
		_ = src.Close()
		return nil
	}
	if err = src.WaitGone(r.done.Done()); r.ended.Load() < 2 && (err != nil || r.done.Err() != nil) {
		r.noteBroken(src)
		dst.SendReset()
		src.Abort()
	}
	return err
}

// noteBroken records the side that has failed as the cause of the end.
func (r *bridge) noteBroken(side link.Side) {
	switch stream, shared := side.(*link.Stream); {
	case shared && stream.IsLinkLost():
		noteEnd(r.to, accesslog.LinkLost)
	case r.to.UDP: // the peer ends a flow by a reset
		noteEnd(r.to, accesslog.Closed)
	case (side == r.local) == r.incoming:
		noteEnd(r.to, accesslog.ServerReset)
	default:
		noteEnd(r.to, accesslog.ClientReset)
	}
}

// reset is abort for a cause in the tunnel.
func (r *bridge) reset(cause accesslog.State) {
	noteEnd(r.to, cause)
	r.abort()
}

// abort resets both sides at once.
func (r *bridge) abort() {
	r.closeDone()
	if r.local != nil { // a Conn has none
		r.local.Abort()
	}
	r.remote.Abort()
}

// expire ends a flow. That is no failure.
func (r *bridge) expire(cause accesslog.State) {
	r.expired.Store(true)
	r.reset(cause)
}
