package requests

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"

	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// attempt sends a request to one backend.
type attempt struct {
	*exchange
	backend  Backend
	demand   demand
	began    time.Time
	slot     slot
	upstream lease
	outlier  proxy.Attempt
	verdict  verdict
	cancel   context.CancelCauseFunc // may be nil
	trace    httptrace.ClientTrace
	url      url.URL // of the outgoing request, which saves an allocation
	endSpan  func(status int, grpcCode string, failed bool)

	ctx         context.Context
	res         *http.Response // if its header has arrived
	grpcCode    string
	err         error
	copied      int64 // bytes of the response's body
	unprocessed bool  // no server has acted on it

	mu             sync.Mutex // for the transport's callbacks
	sent, returned bool
}

// failConnect ends an attempt that has got no connection, and returns the error for the client.
func (a *attempt) failConnect(ctx context.Context, err error) error {
	outcome := outlier.Unknown
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
		if errors.Is(err, context.Canceled) && a.hasWaitedInVain() {
			err = context.DeadlineExceeded
		}
		// A lost link says nothing about the servers.
		if !errors.Is(err, context.Canceled) && !a.Tunnel.IsDisconnected(a.backend.Cluster) {
			outcome = outlier.TimedOut
			a.reach(a.demand.blockedAt)
		}
	case errors.Is(err, proxy.ErrDenied), errors.Is(err, proxy.ErrLimited), errors.Is(err, proxy.ErrUnreachable):
	case errors.Is(err, context.Canceled): // the client has closed its connection
	case errors.Is(err, errReset):
		outcome = outlier.Failed
	default:
		outcome = outlier.Refused
	}
	a.outlier.End(outcome)
	return err
}

// reach tells the outlier detection which server the outcome is about. A server without an alternative stands for its cluster.
func (a *attempt) reach(server netip.AddrPort) {
	if server.IsValid() && a.backend.Ready > 1 && !a.demand.takesAny {
		a.outlier.Reach(server)
	}
}

// send returns when the response's header has arrived, or the attempt has failed.
func (a *attempt) send(ctx context.Context) {
	a.reach(a.upstream.server)
	a.ctx = ctx
	limit := a.rule.Retries.PerTryTimeout
	if limit > 0 || a.body != nil { // otherwise the attempt has no timeout, and nothing of it outlasts its response
		a.ctx, a.cancel = context.WithCancelCause(ctx)
	}
	if limit > 0 {
		stop := a.body.afterStall(limit, func() { a.cancel(errTimeout) })
		defer stop()
	}

	a.trace = httptrace.ClientTrace{Got1xxResponse: a.forwardInterim, WroteHeaders: a.noteSent}
	out := a.outgoing(httptrace.WithClientTrace(a.ctx, &a.trace))
	if a.Tracer != nil {
		a.endSpan = a.Tracer(out, a.backend.Target.Service, a.cluster, a.retries)
	}
	received := a.upstream.received.Load()
	res, err := a.upstream.http.RoundTrip(out) //nolint:bodyclose // end does
	a.mu.Lock()
	defer a.mu.Unlock()
	a.returned = true
	if err == nil {
		a.res = res
		a.grpcCode = valueOf(res.Header, "Grpc-Status")
		a.upstream.hold(-sizeOf(res.Header))
		return
	}
	if !a.sent && isUnsendable(err) {
		a.err = errHeader
		return
	}
	a.err = a.explain(err)
	a.unprocessed = a.ctx.Err() == nil && (!a.sent || isRefused(err))
	if !errors.Is(a.err, errReset) || a.unprocessed {
		return
	}
	hasReplied := a.upstream.received.Load() > received
	switch {
	case a.upstream.isHTTP2():
		if isResetWith(err, http2.ErrCodeProtocol) {
			a.err = fmt.Errorf("%w: %.200v", errMalformed, err) //nolint:errorlint // only its text is wanted
		}
	case hasReplied && !a.upstream.hasEnded.Load():
		a.err = fmt.Errorf("%w: %.200v", errMalformed, rootOf(err)) //nolint:errorlint // the same
	case !hasReplied && !a.upstream.isNew:
		a.err = errStale
	}
}

func (a *attempt) noteSent() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sent = true
}

func (a *attempt) isCoveredByRule() bool {
	if a.err != nil {
		return a.rule.Retries.NoResponse
	}
	return a.rule.Retries.Covers(a.res)
}

// isRefused reports whether an HTTP/2 server has said that it did not process a request (RFC 9113, section 8.7). net/http exports no
// error for GOAWAY.
func isRefused(err error) bool {
	return isResetWith(err, http2.ErrCodeRefusedStream) || strings.HasSuffix(err.Error(), "graceful shutdown GOAWAY")
}

// isUnsendable reports whether net/http has rejected the request itself. It exports no errors for that.
func isUnsendable(err error) bool {
	return strings.Contains(err.Error(), "invalid ") || strings.Contains(err.Error(), "header list larger")
}

func isResetWith(err error, code http2.ErrCode) bool {
	var reset http2.StreamError
	return errors.As(err, &reset) && reset.Code == code
}

// rootOf returns the innermost error, without net/http's words about a broken connection.
func rootOf(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}

// explain returns who has caused an error of the transport.
func (a *attempt) explain(err error) error {
	isCanceled := errors.Is(context.Cause(a.ctx), context.Canceled)
	isCanceledByServer := isGRPC(a.in) && isResetWith(err, http2.ErrCodeCancel) // they do that at the client's deadline
	switch {
	case (isCanceled || isCanceledByServer) && a.hasReachedDeadline():
		return context.DeadlineExceeded
	case a.ctx.Err() != nil:
		return context.Cause(a.ctx)
	case a.body.isBroken():
		return errBody
	case isCanceledByServer && a.in.Header["Grpc-Timeout"] != nil:
		return context.DeadlineExceeded
	case isCanceledByServer:
		return context.Canceled
	}
	return errReset
}

// hasReachedDeadline reports whether the attempt has taken nearly all of a gRPC client's timeout, whose clock started a little earlier.
func (a *attempt) hasReachedDeadline() bool {
	timeout := grpcTimeout(valueOf(a.in.Header, "Grpc-Timeout"))
	return timeout > 0 && time.Since(a.began) >= timeout-timeout/5
}

// releaseSlot ends the attempt's wait for a response.
func (a *attempt) releaseSlot() { a.capacity.release(a.slot) }

func (a *attempt) end() {
	outcome := a.reportOutcome()
	status := 0
	if a.res != nil {
		status = a.res.StatusCode
		_ = a.res.Body.Close()
	}
	if a.cancel != nil {
		a.cancel(nil)
	}
	a.client.pool.release(a.upstream.upstream, &a.backend, outcome == outlier.Failed || outcome == outlier.TimedOut)
	if a.endSpan != nil {
		a.endSpan(status, a.grpcCode, a.err != nil || a.statusOf() >= http.StatusInternalServerError)
	}
}
