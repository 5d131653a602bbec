package requests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"

	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/httprule"
	"github.com/isthmus-dns/isthmus/internal/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

const (
	// maxSafeRetries is for requests that no server has processed.
	maxSafeRetries = 3
	// retryPause is Envoy's, before a retry that a rule has asked for.
	retryPause = 25 * time.Millisecond
	// unansweredAfter is how long a client must have waited in vain for its cancellation to count against the cluster.
	unansweredAfter = time.Second
	// abandonedTogether is the time within which a client's cancellations count as one. A Pod that exits cancels all its long polls.
	abandonedTogether = 100 * time.Millisecond
)

var (
	errNoBackend = errors.New("no cluster can serve it: run `isthmus explain`")
	errTimeout   = errors.New("the timeout of its VirtualService has passed")
	errReset     = errors.New("the connection to the server was lost")
	errStale     = errors.New("the server has closed a reused connection")
	errBody      = errors.New("the request's body is malformed or incomplete")
	errHeader    = errors.New("the request's header is malformed, or too large for the server")
	errConnect   = errors.New("CONNECT is not supported with `balance: request`")
)

// exchange is one request and its response.
type exchange struct {
	*Server
	w      http.ResponseWriter
	in     *http.Request
	client *client
	rule   *httprule.Rule
	body   *body // nil if there is none
	first  bool  // on the client's connection

	tried   []place // by an attempt
	refused []place // they gave no connection
	retries int
	cluster string // of the last attempt
	status  int    // for the metrics
}

// place identifies a Backend.
type place struct {
	service, cluster string
	port             uint16
}

func (b *Backend) place() place { return place{b.Target.Service, b.Cluster, b.Target.Port} }

func (s *Server) serveRequest(w http.ResponseWriter, in *http.Request) {
	c, began := in.Context().Value(clientKey{}).(*client), time.Now()
	x := &exchange{Server: s, w: w, in: in, client: c, first: !c.used.Swap(true)}
	defer func() { s.metrics.observe(c.to.Service, x.cluster, x.status, time.Since(began)) }()
	size := len(in.RequestURI) + sizeOf(in.Header)
	c.buffer.Add(size - int(c.unparsed.Swap(0)))
	defer c.buffer.Add(-size)
	if s.Tunnel.Account().Take(account.Requests, c.buffer.Owner, 1) != account.Granted {
		x.fail(fmt.Errorf("%w: too many requests in flight: raise its limit of connections, or add replicas", proxy.ErrLimited))
		return
	}
	defer s.Tunnel.Account().Return(account.Requests, c.buffer.Owner, 1)
	if in.Method == http.MethodConnect {
		x.fail(errConnect)
		return
	}
	if scheme, _, _ := strings.Cut(in.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "NTLM") || strings.EqualFold(scheme, "Negotiate") {
		c.private.Store(true) // they authenticate the connection
	}
	x.rule = s.Rule(c.to, in)
	stripRequestHeader(in.Header)
	if in.ContentLength != 0 {
		x.body = newBody(w, in, c.buffer)
		defer x.body.finish()
	}
	ctx := in.Context()
	if x.rule.Timeout > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeoutCause(ctx, x.rule.Timeout, errTimeout)
		defer cancel()
	}
	s.budgets.earn(c.to.Service)
	x.run(ctx)
}

// run makes attempts until one is final, and responds.
func (x *exchange) run(ctx context.Context) {
	for safe, asked := maxSafeRetries, x.rule.Retries.Attempts; ; x.retries++ {
		a, err := x.connect(ctx)
		if err != nil {
			x.fail(cmp.Or(context.Cause(ctx), err))
			return
		}
		a.send(ctx)
		left := new(0)
		switch {
		case a.unprocessed:
			left = &safe
		case a.err == nil && x.rule.Retries.Covers(a.res), a.err != nil && x.rule.Retries.NoResponse:
			left = &asked
		}
		if *left == 0 || ctx.Err() != nil || !x.body.takeBack(func() bool { return x.budgets.spend(x.client.to.Service) }) {
			defer a.end()
			a.respond()
			return
		}
		*left--
		a.end()
		x.metrics.retries.WithLabelValues(x.client.to.Service, x.cluster).Inc()
		if !a.unprocessed || x.retries > 0 { // one refusal is a server that restarts
			x.tried = append(x.tried, a.backend.place())
		}
		if !a.unprocessed {
			backoff.Sleep(ctx, retryPause)
		}
	}
}

// connect returns an attempt with a connection to the best backend that gives one.
func (x *exchange) connect(ctx context.Context) (*attempt, error) {
	for last := errNoBackend; ; {
		b, found := x.choose()
		if !found || ctx.Err() != nil {
			return nil, last
		}
		x.cluster, x.refused = b.Cluster, append(x.refused, b.place())
		judge := x.Tunnel.BeginRequest(b.Target, b.Cluster)
		u, err := x.pools.get(ctx, x, b)
		switch {
		case err == nil:
			x.refused = x.refused[:len(x.refused)-1]
			return &attempt{exchange: x, backend: b, upstream: u, judge: judge, began: time.Now()}, nil
		case errors.Is(err, proxy.ErrDenied), errors.Is(err, proxy.ErrLimited), errors.Is(err, proxy.ErrUnreachable), x.in.Context().Err() != nil:
			judge(proxy.NoVerdict)
		case errors.Is(err, proxy.ErrServersDown):
			judge(proxy.NotConnected)
		default:
			judge(proxy.Failed)
		}
		if len(x.refused) == 1 || !errors.Is(err, proxy.ErrDenied) { // a client that any cluster allows should try again
			last = err
		}
	}
}

// choose returns the first backend that has not refused the request. A retry prefers one that it has not tried, if that works.
func (x *exchange) choose() (best Backend, found bool) {
	x.Backends(x.client.to, x.rule, func(b Backend) bool {
		switch {
		case slices.Contains(x.refused, b.place()):
			return true
		case found && best.Rank < serving.RankUnreachable && b.Rank >= serving.RankUnreachable:
			return false
		case !slices.Contains(x.tried, b.place()):
			best, found = b, true
			return false
		case !found:
			best, found = b, true
		}
		return true
	})
	return best, found
}

// attempt sends a request to one backend.
type attempt struct {
	*exchange
	backend  Backend
	began    time.Time
	upstream *upstream
	judge    func(proxy.Verdict) // nil once it was called
	cancel   context.CancelCauseFunc
	endSpan  func(status int, grpcCode string, failed bool)

	ctx         context.Context
	res         *http.Response // if its header has arrived
	grpcCode    string
	err         error
	unprocessed bool // no server has acted on it

	mu             sync.Mutex // for the transport's callbacks
	sent, returned bool
}

// send returns when the response's header has arrived, or the attempt has failed.
func (a *attempt) send(ctx context.Context) {
	a.ctx, a.cancel = context.WithCancelCause(ctx)
	if limit := a.rule.Retries.PerTryTimeout; limit > 0 {
		defer time.AfterFunc(limit, func() { a.cancel(errTimeout) }).Stop()
	}
	out := a.outgoing(httptrace.WithClientTrace(a.ctx, &httptrace.ClientTrace{Got1xxResponse: a.forwardInterim, WroteHeaderField: func(string, []string) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.sent = true
	}}))
	if a.Tracer != nil {
		a.endSpan = a.Tracer(out, a.backend.Target.Service, a.cluster, a.retries)
	}
	reused := a.upstream.used.Swap(true)
	res, err := a.upstream.http.RoundTrip(out) //nolint:bodyclose // end does
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.res, a.returned = res, true; err == nil {
		a.grpcCode = res.Header.Get("Grpc-Status")
		a.upstream.hold(-sizeOf(res.Header))
		return
	}
	if !a.sent && isUnsendable(err) {
		a.err = errHeader
		return
	}
	a.err, a.unprocessed = a.explain(err), a.ctx.Err() == nil && (!a.sent || isRefused(err))
	if errors.Is(a.err, errReset) && reused && a.in.ProtoMajor == 1 && !a.first { // clients repeat no request of a new connection
		a.err = errStale
	}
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

// explain returns who has caused an error of the transport.
func (a *attempt) explain(err error) error {
	switch {
	case a.ctx.Err() != nil:
		return context.Cause(a.ctx)
	case a.body.isBroken():
		return errBody
	case isGRPC(a.in) && isResetWith(err, http2.ErrCodeCancel): // servers also do that at the client's deadline
		if a.in.Header["Grpc-Timeout"] != nil {
			return context.DeadlineExceeded
		}
		return context.Canceled
	}
	return errReset
}

// verdict says what the attempt has shown about its cluster so far.
func (a *attempt) verdict() proxy.Verdict {
	switch {
	case errors.Is(a.err, context.Canceled), errors.Is(a.err, context.DeadlineExceeded):
		if a.res == nil && time.Since(a.began) >= unansweredAfter && a.body.isComplete() && a.pools.noteAbandoned(a.upstream.pool) {
			return proxy.Failed
		}
		return proxy.NoVerdict
	case errors.Is(a.err, errTimeout) && a.res == nil && !a.body.isComplete(): // the server may be waiting for the client
		return proxy.NoVerdict
	case a.unprocessed && a.retries < maxSafeRetries, errors.Is(a.err, errStale), errors.Is(a.err, errBody), errors.Is(a.err, errHeader):
		return proxy.NoVerdict
	case a.err != nil, a.res.StatusCode >= 500, a.grpcCode == grpcUnavailable:
		return proxy.Failed
	}
	return proxy.Succeeded
}

func (a *attempt) reportVerdict() {
	if a.judge != nil {
		a.judge(a.verdict())
		a.judge = nil
	}
}

func (a *attempt) end() {
	a.reportVerdict()
	status := 0
	if a.res != nil {
		status = a.res.StatusCode
		_ = a.res.Body.Close()
	}
	a.cancel(nil)
	a.pools.release(a.upstream)
	if a.endSpan != nil {
		a.endSpan(status, a.grpcCode, a.err != nil || a.statusOf() >= 500)
	}
}

// A retry costs as much as five requests earn. A service can save for 100 retries, and starts with that.
const retryCost, maxSpent = 5, 500

// budgets keeps the retries of each service within 20 % of its requests.
type budgets struct {
	mu    sync.Mutex
	spent map[string]int
}

func (b *budgets) earn(service string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent[service] > 1 {
		b.spent[service]--
	} else {
		delete(b.spent, service)
	}
}

func (b *budgets) spend(service string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent[service]+retryCost > maxSpent {
		return false
	}
	b.spent[service] += retryCost
	return true
}
