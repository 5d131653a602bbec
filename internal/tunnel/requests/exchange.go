package requests

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"runtime"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/httprule"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

const (
	// maxSafeRetries is for requests that no server has processed.
	maxSafeRetries = 3
	// retryPause is Envoy's, before a retry that a rule has asked for.
	retryPause = 25 * time.Millisecond
	// reconnectPause is before unreachable clusters are tried again.
	reconnectPause = 500 * time.Millisecond
)

// exchange is one request and its response.
type exchange struct {
	*Server
	w      http.ResponseWriter
	in     *http.Request
	client *client
	scope  outlier.Scope
	rule   *httprule.Rule
	body   *body // nil if there is none

	tried   []*upstream // the connections on which an attempt has failed
	refused []place     // the backends that have given no connection
	full    *Backend    // the first that had no room
	ticket  float64     // see outlier.Request
	retries int
	// firstRefused is the initial storage of refused. It saves an allocation, because most requests try only one backend.
	firstRefused [1]place

	// target and cluster are those of the last attempt.
	target  proxy.Target
	cluster string
	// status and outcome are what the client has got.
	status  int
	outcome outlier.Outcome
}

// handle is the handler of the http.Server.
func (s *Server) handle(w http.ResponseWriter, in *http.Request) {
	if in.ProtoMajor == 2 {
		growStack(false)
	}
	s.serveRequest(w, in)
}

// growStack gives a goroutine the 16 KiB that a request needs, while it has few frames to move. Each HTTP/2 request starts with a
// new stack, and doubling that on the way down takes a tenth of its CPU time. The frame's size does the work, so callers
// pass false, which saves clearing it.
//
//go:noinline
func growStack(usesFrame bool) {
	if usesFrame {
		var frame [8 << 10]byte
		runtime.KeepAlive(&frame)
	}
}

func (s *Server) serveRequest(w http.ResponseWriter, in *http.Request) {
	c, began := in.Context().Value(clientKey{}).(*client), time.Now()
	x := &exchange{Server: s, w: w, in: in, client: c, scope: outlier.Scope{Client: c.to.Client.Addr(), Path: outlier.PathOf(in.URL.Path)}}
	x.ticket = rand.Float64()
	x.target = c.to
	x.refused = x.firstRefused[:0]
	defer func() { x.record(time.Since(began)) }()
	size := len(in.RequestURI) + sizeOf(in.Header)
	c.releaseHeader()
	c.buffer.Add(size)
	defer c.buffer.Add(-size)
	if in.ContentLength != 0 {
		x.body = newBody(w, in, c)
		defer x.body.finish()
	}
	if s.Tunnel.Account().Take(account.Requests, c.buffer.Owner, 1) != account.Granted {
		x.fail(fmt.Errorf("%w: too many requests in flight: raise its limit of connections, or add replicas", proxy.ErrLimited))
		return
	}
	defer s.Tunnel.Account().Return(account.Requests, c.buffer.Owner, 1)
	if in.Method == http.MethodConnect {
		x.fail(errConnect)
		return
	}
	x.rule = s.Rule(c.to, in)
	if x.rule == httprule.TooCostly {
		x.fail(errTooCostly)
		return
	}
	stripRequestHeader(in.Header)
	ctx := in.Context()
	if x.rule.Timeout > 0 {
		var cancel context.CancelCauseFunc
		ctx, cancel = context.WithCancelCause(ctx)
		defer cancel(nil)
		stop := x.body.afterStall(x.rule.Timeout, func() { cancel(errTimeout) })
		defer stop()
	}
	s.budgets.earn(c.to.Service)
	x.run(ctx)
}

// record counts a request that has ended.
func (x *exchange) record(took time.Duration) {
	service := x.client.to.Service
	x.metrics.observe(service, x.cluster, x.status, took)

	isError := x.Tunnel.Results().Respond(x.target, x.cluster, x.outcome, took)
	if isError {
		x.metrics.errors.WithLabelValues(service, x.cluster).Inc()
	}
}

// run makes attempts until one is final, and responds.
func (x *exchange) run(ctx context.Context) {
	for safe, asked := maxSafeRetries, x.rule.Retries.Attempts; ; x.retries++ {
		a, err := x.connect(ctx)
		if err != nil {
			x.fail(err)
			x.outcome = outcomeOfFailure(err)
			if errors.Is(err, errFull) {
				x.Tunnel.Results().Shed(x.target, x.cluster)
			}
			return
		}
		a.send(ctx)
		a.releaseSlot()
		isSafe := a.unprocessed && safe > 0
		isAsked := !isSafe && asked > 0 && a.isCoveredByRule()
		// A request that no server has processed adds no load, so it needs no budget. One GOAWAY can return hundreds.
		isAffordable := func() bool { return isSafe || x.budgets.spend(x.client.to.Service) }
		wantsRetry := isSafe || isAsked
		if !wantsRetry || ctx.Err() != nil || !x.body.takeBack(isAffordable) {
			x.finish(a)
			return
		}
		a.end()
		x.metrics.retries.WithLabelValues(x.client.to.Service, x.cluster).Inc()
		if isAsked || x.retries > 0 { // one refusal is a server that restarts
			x.tried = append(x.tried, a.upstream.upstream)
		}
		if isSafe {
			safe--
		} else {
			asked--
			backoff.Sleep(ctx, retryPause)
		}
	}
}

// finish responds with the result of the last attempt.
func (x *exchange) finish(a *attempt) {
	defer func() {
		a.end()
		x.outcome = a.outcomeForClient()
	}()
	a.respond()
}

// connect returns an attempt with a connection to the best backend that gives one. While clusters are unreachable, but not known to
// be down, it keeps trying, as a connection does.
func (x *exchange) connect(ctx context.Context) (*attempt, error) {
	for began := time.Now(); ; {
		a, mayRecover, err := x.tryBackends(ctx)
		if err == nil {
			return a, nil
		}
		if !mayRecover || time.Since(began) >= link.ConnectTimeout || x.leaving.Load() {
			return nil, err
		}
		if !backoff.Sleep(ctx, reconnectPause) {
			return nil, context.Cause(ctx)
		}
		x.refused = nil
	}
}

// isEjected implements ejections.
func (a *attempt) isEjected(server netip.AddrPort) bool {
	return a.Tunnel.IsEjected(a.backend.Target, a.backend.Cluster, outlier.Scope{Client: a.scope.Client, Path: a.scope.Path, Server: server})
}

// loadOf implements ejections.
func (a *attempt) loadOf(server netip.AddrPort) float64 {
	return a.Tunnel.Results().Load(a.backend.Target, a.backend.Cluster, server)
}

// isEjectedForAllPaths implements ejections.
func (a *attempt) isEjectedForAllPaths(server netip.AddrPort) bool {
	return a.Tunnel.IsEjected(a.backend.Target, a.backend.Cluster, outlier.Scope{Client: a.scope.Client, Server: server})
}
