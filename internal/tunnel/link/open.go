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

// Open opens a stream for a connection that arrived at a time. It tries another link if one drains, or fails before the client's
// bytes have left. A refusal is no error. If the response is Accepted, call release when the stream has ended.
func (p *Pool) Open(ctx context.Context, r Request, early *Early, arrived time.Time) (_ *Stream, _ Response, release func(clean bool), _ error) {
	for range 2 * maxLinks {
		l, err := p.acquire(ctx, arrived)
		if refusal, ok := errors.AsType[notMemberError](err); ok {
			return nil, Response{Status: Refused, Reason: refusal.reason}, nil, nil
		} else if RefusesCertificate(err) {
			err = ErrCertificate
		}
		if err != nil {
			return nil, Response{}, nil, err
		}
		// Without early data, a last resort need not wait for a link that has stopped answering if there is another.
		remote, answer, err := l.exchange(ctx, r, early, func() bool { return !r.LastResort || early.Len() == 0 && p.Reaches(SilentAfter, 0) })
		if err == nil && answer.Status == Accepted {
			return remote, answer, func(bool) { p.release(l) }, nil
		}
		// No other error retires the link, because a client can cause them. One that is overdue is avoided until it answers.
		if answer.Status == Draining || answer.RefusesCluster() || errors.Is(err, yamux.ErrStreamsExhausted) {
			p.drain(l)
		}
		p.release(l)
		switch {
		case err == nil && !l.mayDifferElsewhere(answer, arrived):
			return nil, answer, nil, nil
		case err != nil && early.Len() > 0 && !r.UDP && !errors.Is(err, errNotSent): // datagrams may arrive twice
			return nil, Response{}, nil, ErrLost
		case errors.Is(err, errOverdue) && p.IsDown(), early.clientGone, ctx.Err() != nil:
			return nil, Response{}, nil, ErrDown
		}
	}
	return nil, Response{}, nil, ErrDown
}

// mayDifferElsewhere reports whether another link may give a better response. An old link can end at a retired tunnel whose address
// has moved on, whereas a new one shows what further dials would find.
func (l *pooled) mayDifferElsewhere(answer Response, arrived time.Time) bool {
	if answer.RefusesCluster() {
		return l.added.Before(arrived)
	}
	return answer.Status == Draining
}

// exchange sends a request and the client's first bytes, and waits for the response.
func (s *session) exchange(ctx context.Context, r Request, early *Early, hasAlternative func() bool) (*Stream, Response, error) {
	opening, cancel := context.WithTimeout(ctx, s.failoverTimeout())
	remote, err := s.open(opening)
	cancel()
	if err != nil {
		return nil, Response{}, errors.Join(errNotSent, err)
	}
	if early.buffer != nil { // many streams that wait for a silent server must not get the link evicted
		remote.ChargeTo(early.buffer)
	}
	if remote.LimitSend(time.Now().Add(s.failoverTimeout())); r.LastResort {
		remote.LimitSend(time.Now().Add(ConnectTimeout))
	}
	var answer Response
	if _, err = remote.Write(early.After(r)); err == nil {
		remote.LimitSend(time.Time{})
		stop := early.Forward(remote, remote.Abort)
		answer, err = s.awaitResponse(ctx, remote, hasAlternative)
		if err != nil || answer.Status != Accepted {
			remote.LimitSend(time.Now()) // stop waits for a write
			remote.Abort()
		}
		stop()
	} else {
		remote.Abort()
	}
	return remote, answer, err
}

// failoverTimeout returns how long a link may fail to answer if there is an alternative.
func (s *session) failoverTimeout() time.Duration { return max(FailoverTimeout, 4*s.roundTrip()) }

// awaitResponse waits for as long as the link is alive. If there is an alternative, it gives up on a link that does not answer.
func (s *session) awaitResponse(ctx context.Context, remote *Stream, hasAlternative func() bool) (Response, error) {
	defer func() { _ = remote.raw.SetReadDeadline(time.Time{}) }()
	for {
		wait := min(Heartbeat, s.failoverTimeout()-s.unanswered())
		if wait <= 0 && hasAlternative() || ctx.Err() != nil {
			return Response{}, errOverdue
		} else if wait <= 0 {
			wait = Heartbeat
		}
		_ = remote.raw.SetReadDeadline(time.Now().Add(wait))
		if _, err := remote.Read(nil); !errors.Is(err, yamux.ErrTimeout) { // it waits for bytes, and takes none
			_ = remote.raw.SetReadDeadline(time.Now().Add(s.failoverTimeout()))
			return readMessage(remote, ParseResponse)
		}
	}
}

// IsRejection reports whether an error of Probe means that the cluster has answered, and accepts no link from this one.
func IsRejection(err error) bool {
	return errors.As(err, new(notMemberError)) || RefusesCertificate(err)
}

// Probe returns the cluster's response to a probe. It tries another link if one drains.
func (p *Pool) Probe(ctx context.Context, r Request) (Response, error) {
	arrived := time.Now()
	for range 2 * maxLinks {
		l, err := p.acquire(ctx, time.Now())
		if err != nil {
			return Response{}, err
		}
		remote, answer, err := l.exchange(ctx, r, &Early{}, func() bool { return true })
		if remote != nil {
			remote.Abort()
		}
		if answer.Status == Draining || answer.RefusesCluster() {
			p.drain(l)
		}
		p.release(l)
		if !l.mayDifferElsewhere(answer, arrived) {
			return answer, err
		}
	}
	return Response{}, ErrDown
}
