package link

import (
	"context"
	"errors"
	"time"

	"github.com/libp2p/go-yamux/v5"
)

// The errors of opening a stream. Only after ErrLost may a server have received early data.
var (
	ErrLost        = errors.New("the cluster vanished, and may have delivered the request")
	ErrCertificate = errors.New("the cluster refuses our certificate")
	ErrProtocol1   = errors.New("the cluster speaks only protocol 1")
	ErrDown        = errors.New("the cluster did not answer a moment ago")
	ErrLeaving     = errors.New("this process ends, or has a new certificate")

	errNotSent = errors.New("the link broke before the request was sent")
	errOverdue = errors.New("the link has stopped answering")
)

// Open opens a stream for a connection that arrived at a time. It tries another link if one drains, or breaks before the client's
// bytes have left. A refusal is no error. If the response is Accepted, call release when the stream has ended.
func (p *Pool) Open(ctx context.Context, r Request, early *Early, arrived time.Time) (_ Stream, _ Response, release func(clean bool), _ error) {
	for range maxLinks + 1 {
		l, err := p.acquire(ctx, arrived)
		if RefusesCertificate(err) {
			err = ErrCertificate
		}
		if err != nil {
			return Stream{}, Response{}, nil, err
		}
		remote, answer, err := l.exchange(ctx, r, early)
		if err == nil && answer.Status == Accepted {
			return remote, answer, func(bool) { p.release(l) }, nil
		}
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) || answer.Status == Draining {
			p.drain(l)
		}
		p.release(l)
		switch {
		case err == nil && answer.Status != Draining:
			return Stream{}, answer, nil, nil
		case err != nil && early.bytes > 0 && !r.UDP && !errors.Is(err, errNotSent): // datagrams may arrive twice
			return Stream{}, Response{}, nil, ErrLost
		case errors.Is(err, errOverdue) && p.IsDown(), early.clientGone, ctx.Err() != nil:
			return Stream{}, Response{}, nil, ErrDown
		}
	}
	return Stream{}, Response{}, nil, ErrDown
}

// exchange sends a request and the client's first bytes, and waits for the response.
func (s *session) exchange(ctx context.Context, r Request, early *Early) (Stream, Response, error) {
	opening, cancel := context.WithTimeout(ctx, FailoverTimeout)
	stream, err := s.open(opening)
	cancel()
	if err != nil {
		return Stream{}, Response{}, errNotSent
	}
	remote := Stream{stream}
	remote.LimitSend(time.Now().Add(ConnectTimeout))
	var answer Response
	if _, err = stream.Write(early.After(r)); err == nil {
		stop := early.Forward(stream, remote.Abort)
		answer, err = s.awaitResponse(ctx, remote, r.LastResort)
		if err != nil || answer.Status != Accepted {
			remote.Abort() // before stop, which may wait for a write
		}
		stop()
	} else {
		remote.Abort()
	}
	remote.LimitSend(time.Time{})
	return remote, answer, err
}

// awaitResponse waits for as long as the link is alive. If another cluster is left to try, it gives up on a silent link.
func (s *session) awaitResponse(ctx context.Context, remote Stream, lastResort bool) (Response, error) {
	defer func() { _ = remote.stream.SetReadDeadline(time.Time{}) }()
	for {
		wait := Heartbeat
		if !lastResort {
			wait = min(wait, FailoverTimeout-s.silence())
		}
		if wait <= 0 || ctx.Err() != nil {
			return Response{}, errOverdue
		}
		_ = remote.stream.SetReadDeadline(time.Now().Add(wait))
		if _, err := remote.stream.Read(nil); !errors.Is(err, yamux.ErrTimeout) { // it waits for bytes, and takes none
			return readMessage(remote, ParseResponse)
		}
	}
}

// Probe returns the cluster's response to a probe, or the zero value.
func (p *Pool) Probe(ctx context.Context, r Request) Response {
	l, err := p.acquire(ctx, time.Now())
	if err != nil {
		return Response{}
	}
	defer p.release(l)
	stream, err := l.open(ctx)
	if err != nil {
		return Response{}
	}
	remote := Stream{stream}
	defer remote.Abort()
	_, _ = stream.Write(r.Frame()) // the read meets the same error
	answer, _ := l.awaitResponse(ctx, remote, false)
	return answer
}
