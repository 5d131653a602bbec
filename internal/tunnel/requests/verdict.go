package requests

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
)

// This file says what an attempt has shown about its server, and when. An error is known with its header, but a success only at its end.

const (
	// timedOutAfter is how long a client must have waited in vain for its cancellation to count as a timeout.
	timedOutAfter = 400 * time.Millisecond
	// stalledAfter is the pause that makes a body of declared length a failure. TCP has retransmitted four times by then.
	stalledAfter = 5 * time.Second
	// streamAfter is when a body without a length is taken for a stream that works. Its end may come days later.
	streamAfter = 3 * time.Second
	// slowReader is how long a client must have held up a response for a cut to be its own fault. Servers have write timeouts.
	slowReader = time.Second
)

// verdict is the outcome that the outlier detection gets for an attempt.
type verdict struct {
	once    sync.Once
	outcome outlier.Outcome
	// timer decides for a body that does not end. It may be nil.
	timer *time.Timer
	// readingSince is when the last read of a body of declared length began. It is zero once that read has succeeded.
	readingSince time.Time
	// readAt is when a read of such a body has last succeeded. The time between the reads is the client's.
	readAt       time.Time
	heldByClient time.Duration
}

// decide tells the outlier detection an outcome, unless it has one already. It returns the one that counts.
func (a *attempt) decide(outcome outlier.Outcome) outlier.Outcome {
	a.verdict.once.Do(func() {
		a.verdict.outcome = outcome
		a.outlier.End(outcome)
	})
	return a.verdict.outcome
}

// reportOutcome decides by what is known now. Call it before the client can send its next request.
func (a *attempt) reportOutcome() outlier.Outcome {
	if a.verdict.timer != nil {
		a.verdict.timer.Stop()
	}
	return a.decide(a.judge())
}

// dependsOnBody reports whether the response's header leaves its outcome open. An event stream has no proper end.
func (a *attempt) dependsOnBody() bool {
	if a.judge() != outlier.Succeeded || a.res.StatusCode == http.StatusSwitchingProtocols {
		return false
	}
	return !strings.HasPrefix(valueOf(a.res.Header, "Content-Type"), "text/event-stream")
}

// hasBegun reports whether the server has begun to deliver. One for gRPC may send its header before it does any work.
func (a *attempt) hasBegun() bool {
	if isGRPC(a.in) {
		return a.copied > 0
	}
	return a.res != nil
}

// readBody reads from the response's body, and decides the outcome if that turns out to be a stream, stalls or is complete.
func (a *attempt) readBody(chunk []byte) (int, error) {
	if a.res.ContentLength > 0 {
		return a.readDeclared(chunk)
	}

	if a.verdict.timer == nil && a.res.ContentLength < 0 && a.hasBegun() {
		a.verdict.timer = time.AfterFunc(streamAfter, func() { a.decide(outlier.Succeeded) })
	}
	n, err := a.res.Body.Read(chunk)
	a.copied += int64(n)
	return n, err
}

// readDeclared times each read by itself, so that a slow client does not count against the server.
func (a *attempt) readDeclared(chunk []byte) (int, error) {
	v := &a.verdict
	v.readingSince = time.Now()
	if a.copied > 0 {
		v.heldByClient += v.readingSince.Sub(v.readAt)
	}
	if v.timer == nil {
		v.timer = time.AfterFunc(stalledAfter, a.noteStall)
	} else {
		v.timer.Reset(stalledAfter)
	}

	n, err := a.res.Body.Read(chunk)
	v.timer.Stop()
	a.copied += int64(n)
	if n > 0 {
		v.readingSince = time.Time{}
		v.readAt = time.Now()
	}
	if a.copied == a.res.ContentLength && !isGRPC(a.in) {
		a.reportOutcome()
	}
	return n, err
}

// noteStall leaves the response alone, which may still complete.
func (a *attempt) noteStall() {
	if !a.isCutOff() && !a.body.awaitsClient() {
		a.decide(outlier.Failed)
	}
}

// isCutOff reports whether the link to the cluster is lost, which says nothing about its servers.
func (a *attempt) isCutOff() bool {
	return a.upstream.IsLinkLost() || a.Tunnel.IsDisconnected(a.backend.Cluster)
}

// hasWaitedInVain reports whether a client that gives up now has timed out.
func (a *attempt) hasWaitedInVain() bool {
	switch {
	case a.res == nil:
		return time.Since(a.began) >= timedOutAfter || a.hasReachedDeadline()
	case !a.verdict.readingSince.IsZero():
		return time.Since(a.verdict.readingSince) >= timedOutAfter
	}
	return a.copied == 0 && a.hasReachedDeadline() // a watch that has delivered ends like that, too
}

// judge says what the attempt has shown about its server so far.
func (a *attempt) judge() outlier.Outcome {
	switch {
	case a.err != nil && a.isCutOff():
		return outlier.Unknown
	case errors.Is(a.err, context.Canceled), errors.Is(a.err, context.DeadlineExceeded):
		return a.judgeAbandoned()
	case a.unprocessed && a.retries < maxSafeRetries, errors.Is(a.err, errStale), errors.Is(a.err, errBody), errors.Is(a.err, errHeader):
		return outlier.Unknown
	case errors.Is(a.err, errTimeout) && a.hasBegun(): // a rule ends streams and slow downloads, too
		return a.judgeAbandoned()
	case a.err != nil && a.verdict.heldByClient >= slowReader:
		return outlier.Unknown
	case a.err != nil:
		return outlier.Failed
	}
	return a.judgeStatus()
}

// judgeAbandoned is for an attempt that was ended on the client's side.
func (a *attempt) judgeAbandoned() outlier.Outcome {
	switch {
	case a.hasWaitedInVain() && !a.body.awaitsClient():
		return outlier.TimedOut
	case a.hasBegun(): // that is no failure, but neither is it a reason to prefer the cluster
		return outlier.Rejected
	}
	return outlier.Unknown
}

// judgeStatus is for a response that is intact so far.
func (a *attempt) judgeStatus() outlier.Outcome {
	switch {
	case a.res.StatusCode == http.StatusTooManyRequests, a.grpcCode == grpcExhausted:
		return outlier.Declined
	case a.statusOf() < http.StatusBadRequest:
		return outlier.Succeeded
	case a.statusOf() < http.StatusInternalServerError, a.grpcCode == grpcDeadline && a.hasBegun():
		return outlier.Rejected
	case a.isTolerated():
		return outlier.Declined
	case a.grpcCode == grpcDeadline:
		return outlier.TimedOut
	}
	return outlier.Failed
}

// outcomeForClient says whether the client of a final attempt has got an error. Unlike judge, it does not ask who is to blame.
func (a *attempt) outcomeForClient() outlier.Outcome {
	isUsual := errors.Is(a.err, errStale) || errors.Is(a.err, context.DeadlineExceeded) // that is how a watch ends
	if a.err != nil && a.status >= http.StatusInternalServerError && !isUsual {
		return outlier.Failed
	}
	mayHaveOutlastedStall := a.err == nil && a.verdict.outcome == outlier.Failed
	if mayHaveOutlastedStall {
		return a.judgeStatus()
	}
	return a.verdict.outcome
}

// outcomeOfFailure is outcomeForClient for a request that has got no connection. A denial or a 429 is no error of the service.
func outcomeOfFailure(err error) outlier.Outcome {
	if status, _ := classify(err); status >= http.StatusInternalServerError {
		return outlier.Failed
	}
	return outlier.Unknown
}

// isTolerated reports whether the service's settings say that an error response is no failure.
func (a *attempt) isTolerated() bool {
	switch a.backend.Export.Tolerates() {
	case locality.TolerateResponses:
		return true
	case locality.TolerateServerErrors:
		isGatewayStatus := a.res.StatusCode >= http.StatusBadGateway && a.res.StatusCode <= http.StatusGatewayTimeout
		return !isGatewayStatus && a.grpcCode != grpcUnavailable && a.grpcCode != grpcDeadline
	default:
		return false
	}
}
