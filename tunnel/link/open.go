package link

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/tunnel/account"
)

// This file opens a stream to a remote cluster: it takes a link from the cluster's Pool, sends the request, and waits for
// the response. A failed attempt is repeated on another link. For TCP, that happens only while no server can have received
// the early data. Datagrams may arrive twice.

// The errors of opening a stream. Only after ErrLost may a server have received a TCP client's early data.
var (
	ErrLost        = errors.New("the cluster vanished, and may have delivered the request")
	ErrCertificate = errors.New("the cluster refuses our certificate")
	ErrDown        = errors.New("the cluster did not answer a moment ago")
	ErrLeaving     = errors.New("this process ends, or has a new certificate")

	errNotSent = errors.New("the link broke before the request was sent")
	errOverdue = errors.New("the link has stopped answering")
)

// maxTries bounds the attempts for one request. It is enough to try each link of a pool, and a replacement for each.
const maxTries = 2 * maxLinks

// Open opens a stream for a client's connection. arrived is when the client connected. A refusal is returned as a Response,
// with a nil error. The stream and release are nil unless the response is Accepted. The caller must call release when the
// stream has ended. release ignores its argument, because the link stays open however a stream ends.
//
// An attempt on a link has one of these results:
//
//   - Accepted, or a refusal that every link would give: Open returns the response.
//   - A refusal that may be specific to the link, such as Draining: Open tries another link.
//   - No response, and a server may have received a TCP client's early data: Open returns ErrLost.
//   - No response otherwise: Open tries another link.
//
// Instead of trying another link, Open returns ErrDown if the cluster is down, the client has left, or ctx has ended.
func (p *Pool) Open(
	ctx context.Context, r Request, early *Early, arrived time.Time,
) (_ *Stream, _ Response, release func(clean bool), _ error) {
	// A request gives up on a link that has stopped answering only if it has an alternative. Usually that is the next
	// cluster. In the last cluster (LastResort) it is another working link, but only if no early data has been sent.
	hasAlternative := func() bool {
		if !r.LastResort {
			return true
		}
		const steadyFor = 0 // a link counts even if it has only just begun to reply
		return early.Len() == 0 && p.Reaches(SilentAfter, steadyFor)
	}

	for range maxTries {
		l, err := p.acquire(ctx, arrived)
		if err != nil {
			refusal, err := explainNoLink(err)
			return nil, refusal, nil, err
		}

		stream, response, err := l.exchange(ctx, r, early, hasAlternative)
		if err == nil && response.Status == Accepted {
			return stream, response, func(bool) { p.release(l) }, nil
		}

		// Drain the link only if its peer takes no more streams from us, or it has no stream IDs left. A client can provoke
		// other failures, and must not cost everyone the link. A link that has stopped replying needs no draining, because
		// acquire avoids it until it replies.
		if response.refusesFurtherStreams() || errors.Is(err, yamux.ErrStreamsExhausted) {
			p.drain(l)
		}
		p.release(l)

		if err == nil && !l.mayDifferOnOtherLink(response, arrived) {
			return nil, response, nil, nil // the refusal is final
		}

		// Try another link, unless that could deliver TCP data twice, or is useless.
		mayBeDelivered := err != nil && early.Len() > 0 && !errors.Is(err, errNotSent)
		if mayBeDelivered && !r.UDP {
			return nil, Response{}, nil, ErrLost
		}
		isClusterDown := errors.Is(err, errOverdue) && p.IsDown()
		if isClusterDown || early.ClientGone() || ctx.Err() != nil {
			return nil, Response{}, nil, ErrDown
		}
	}
	return nil, Response{}, nil, ErrDown
}

// explainNoLink returns the result of Open for an error of acquire: either a refusal or an error.
func explainNoLink(err error) (Response, error) {
	if refusal, ok := errors.AsType[notMemberError](err); ok {
		return Response{Status: Refused, Reason: refusal.reason}, nil
	}
	if refusesCertificate(err) {
		return Response{}, ErrCertificate
	}
	return Response{}, err
}

// Probe returns the cluster's response to a request that carries no connection. It tries another link if one drains.
func (p *Pool) Probe(ctx context.Context, r Request) (Response, error) {
	arrived := time.Now()
	for range maxTries {
		l, err := p.acquire(ctx, time.Now())
		if err != nil {
			return Response{}, err
		}

		hasAlternative := func() bool { return true } // a probe does not wait for a link that has stopped answering
		stream, response, err := l.exchange(ctx, r, &Early{}, hasAlternative)
		if stream != nil {
			stream.Abort()
		}
		if response.refusesFurtherStreams() {
			p.drain(l)
		}
		p.release(l)

		if !l.mayDifferOnOtherLink(response, arrived) {
			return response, err
		}
	}
	return Response{}, ErrDown
}

// IsRejection reports whether an error of Probe means that the remote cluster has replied, and accepts no link from us.
func IsRejection(err error) bool {
	return errors.As(err, new(notMemberError)) || refusesCertificate(err)
}

func (r Response) refusesFurtherStreams() bool { return r.Status == Draining || r.ClusterRefused }

// mayDifferOnOtherLink reports whether another link may give a better response to a request.
func (l *pooledLink) mayDifferOnOtherLink(response Response, arrived time.Time) bool {
	if response.ClusterRefused {
		// An old link may end at a retired tunnel, whose address now belongs to its successor. But if the link is newer
		// than the request, a further dial would find the same tunnel.
		return l.added.Before(arrived)
	}
	return response.Status == Draining
}

// exchange opens a stream, sends a request and the early data, and waits for the response. It aborts the stream unless
// the response is Accepted, but returns it even then. The stream is nil only with errNotSent.
func (s *session) exchange(ctx context.Context, r Request, early *Early, hasAlternative func() bool) (*Stream, Response, error) {
	openCtx, cancel := context.WithTimeout(ctx, s.failoverTimeout())
	stream, err := s.openStream(openCtx)
	cancel()
	if err != nil {
		return nil, Response{}, errors.Join(errNotSent, err)
	}

	// Charge the client, so that many streams which wait for a slow server do not get the link evicted.
	if early.buffer != nil {
		stream.ChargeTo(early.buffer)
	}

	sendTimeout := s.failoverTimeout()
	if r.LastResort {
		sendTimeout = ConnectTimeout
	}
	stream.LimitSend(time.Now().Add(sendTimeout))
	if _, err := stream.Write(early.After(r)); err != nil {
		stream.Abort()
		return stream, Response{}, err
	}
	stream.LimitSend(time.Time{})

	stopForwarding := early.Forward(stream, stream.Abort)
	response, err := s.awaitResponse(ctx, stream, hasAlternative)
	if err != nil || response.Status != Accepted {
		stream.LimitSend(time.Now()) // interrupts a write, which stopForwarding would wait for
		stream.Abort()
	}
	stopForwarding()
	return stream, response, err
}

// awaitResponse waits for as long as the link is alive, however slow the server is. It gives up on a link that has
// stopped replying only if the request has an alternative.
func (s *session) awaitResponse(ctx context.Context, stream *Stream, hasAlternative func() bool) (Response, error) {
	defer func() { _ = stream.muxStream.SetReadDeadline(time.Time{}) }()
	for {
		timeLeft := s.failoverTimeout() - s.heartbeat.unanswered()
		isOverdue := timeLeft <= 0
		if (isOverdue && hasAlternative()) || ctx.Err() != nil {
			return Response{}, errOverdue
		}

		// Check the link again after a heartbeat, or when it becomes overdue.
		wait := Heartbeat
		if !isOverdue {
			wait = min(Heartbeat, timeLeft)
		}
		_ = stream.muxStream.SetReadDeadline(time.Now().Add(wait))
		_, err := stream.Read(nil) // waits for bytes, and takes none
		if errors.Is(err, yamux.ErrTimeout) {
			continue
		}

		_ = stream.muxStream.SetReadDeadline(time.Now().Add(s.failoverTimeout()))
		return readMessage(stream, ParseResponse)
	}
}

// failoverTimeout returns how long the link may fail to reply if a request has an alternative. A slow link gets four round
// trips, so that its latency is not mistaken for a failure.
func (s *session) failoverTimeout() time.Duration {
	return max(FailoverTimeout, 4*s.heartbeat.roundTrip())
}

// maxEarly bounds the early data of a connection, give or take the frame headers. It is TCP's initial window (RFC 6928).
const maxEarly = 16 << 10

// Early holds the early data of one connection. The zero value has none. From a call of Forward until its stop function returns,
// a goroutine owns the fields, and only Len may be called.
//
// Early data is what a client sends before a cluster has accepted its connection. It goes along with the request, which
// saves a round trip. A copy is kept for the next cluster, in case this one refuses.
type Early struct {
	frames       []byte // the data so far, encoded for a link
	payloadBytes atomic.Int64
	giveUpAt     time.Time       // zero until reading from the client has failed
	buffer       *account.Buffer // is charged for frames; may be nil

	source Source // has the client's further data; nil if none follows
}

// Source is a client whose early data is read while its request waits for the response. After a reset, each Receive must
// fail again, because the reset is passed on only when a server has accepted.
type Source interface {
	Side
	// SetReadDeadline interrupts Receive.
	SetReadDeadline(time.Time) error
}

// EarlyBytes returns early data with the first 16 KiB of b. Len says how much it has taken.
func EarlyBytes(b []byte) *Early {
	e := &Early{}
	b = b[:min(len(b), maxEarly)]
	if len(b) > 0 {
		chunk := append(make(Chunk, HeaderSize), b...) // an empty header, and b as the payload
		e.frames = chunk.Frame()                       // fills in the header
		e.payloadBytes.Store(int64(len(b)))
	}
	return e
}

// EarlyFrom returns early data that is read from a client.
func EarlyFrom(source Source) *Early { return &Early{source: source} }

// ChargeTo charges the data that is read from now on to a buffer.
func (e *Early) ChargeTo(b *account.Buffer) { e.buffer = b }

// Len returns how many bytes the client has sent so far.
func (e *Early) Len() int { return int(e.payloadBytes.Load()) }

// ClientGone reports whether the client has reset its connection, and no server is needed any more. Data that precedes the
// reset gets FlushTime to reach one.
func (e *Early) ClientGone() bool { return !e.giveUpAt.IsZero() && !time.Now().Before(e.giveUpAt) }

// After returns a request's frame, followed by the frames of the early data so far.
func (e *Early) After(r Request) []byte { return append(r.Frame(), e.frames...) }

// Forward starts a goroutine that sends the client's further data to w, and keeps a copy. The goroutine calls onClientGone as soon
// as ClientGone is true.
//
// stop ends the goroutine and waits for it. It interrupts a read from the client, but not a write: while w blocks, so does stop.
func (e *Early) Forward(w io.Writer, onClientGone func()) (stop func()) {
	if e.source == nil {
		return func() {}
	}

	_ = e.source.SetReadDeadline(time.Time{}) // if this fails, so does Receive
	stopping, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		e.copyFromClient(w)
		if e.giveUpAt.IsZero() {
			return
		}

		select {
		case <-time.After(time.Until(e.giveUpAt)):
			onClientGone()
		case <-stopping:
		}
	}()

	return func() {
		close(stopping)
		_ = e.source.SetReadDeadline(time.Unix(1, 0)) // a deadline in the past wakes the goroutine
		<-stopped
		_ = e.source.SetReadDeadline(time.Time{})
	}
}

// copyFromClient keeps and sends the client's data until maxEarly is reached, or either side fails or is interrupted.
func (e *Early) copyFromClient(w io.Writer) {
	for len(e.frames) < maxEarly && e.giveUpAt.IsZero() {
		c, err := e.source.Receive(maxEarly - len(e.frames))
		if err != nil {
			e.noteReceiveError(err)
			return
		}

		frame := c.Frame()
		e.frames = append(e.frames, frame...)
		if e.buffer != nil {
			e.buffer.Add(len(c))
		}
		e.payloadBytes.Add(int64(len(c.Payload())))

		_, err = w.Write(frame)
		c.Release()
		if err != nil {
			return // the reader of the response learns more about the failure
		}
	}
}

// noteReceiveError decides how much longer the connection is worth opening.
func (e *Early) noteReceiveError(err error) {
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, os.ErrDeadlineExceeded): // the client is still there
	case errors.Is(err, syscall.ECONNRESET) && e.Len() > 0:
		e.giveUpAt = time.Now().Add(FlushTime)
	default:
		e.giveUpAt = time.Now()
	}
}

// Replay sends the early data to a server that is connected directly, without a link.
func (e *Early) Replay(server Side) error {
	for rest := e.frames; len(rest) > 0; {
		size, _ := readLength(bytes.NewReader(rest)) // cannot fail: we have encoded these frames
		if size == frameEmpty {
			size = 0 // frameEmpty is no length: it marks an empty datagram
		}
		if err := server.Send(rest[:HeaderSize+size]); err != nil {
			return err
		}
		rest = rest[HeaderSize+size:]
	}
	return nil
}
