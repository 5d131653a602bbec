package requests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/backoff"
	"github.com/isthmus-dns/isthmus/internal/httprule"
	"github.com/isthmus-dns/isthmus/internal/outlier"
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
	retries int
	cluster string // of the last attempt
	status  int    // for the metrics
}

func (s *Server) serveRequest(w http.ResponseWriter, in *http.Request) {
	c, began := in.Context().Value(clientKey{}).(*client), time.Now()
	x := &exchange{Server: s, w: w, in: in, client: c, scope: outlier.Scope{Client: c.to.Client.Addr(), Path: outlier.PathOf(in.URL.Path)}}
	defer func() { s.metrics.observe(c.to.Service, x.cluster, x.status, time.Since(began)) }()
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

// run makes attempts until one is final, and responds.
func (x *exchange) run(ctx context.Context) {
	for safe, asked := maxSafeRetries, x.rule.Retries.Attempts; ; x.retries++ {
		a, err := x.connect(ctx)
		if err != nil {
			x.fail(err)
			return
		}
		a.send(ctx)
		isSafe := a.unprocessed && safe > 0
		isAsked := !isSafe && asked > 0 && a.isCoveredByRule()
		// A request that no server has processed adds no load, so it needs no budget. One GOAWAY can return hundreds.
		isAffordable := func() bool { return isSafe || x.budgets.spend(x.client.to.Service) }
		wantsRetry := isSafe || isAsked
		if !wantsRetry || ctx.Err() != nil || !x.body.takeBack(isAffordable) {
			defer a.end()
			a.respond()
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

// tryBackends tries each backend once. mayRecover reports that none has responded, and that one is worth waiting for.
func (x *exchange) tryBackends(ctx context.Context) (_ *attempt, mayRecover bool, last error) {
	hasResponded := false
	var previous *attempt
	for {
		b, found := x.choose()
		if !found {
			return nil, mayRecover && !hasResponded, cmp.Or(last, errNoBackend)
		}
		x.cluster = b.Cluster
		x.refused = append(x.refused, b.place())
		a := &attempt{exchange: x, backend: b, began: time.Now(), outlier: x.Tunnel.BeginAttempt(b.Target, b.Cluster, x.scope)}
		a.demand = demand{Backend: &a.backend, tried: x.tried, ejections: a}
		if previous != nil && previous.backend.place() == b.place() { // it keeps waiting for the same
			a.began = previous.began
		}
		previous = a
		var err error
		a.upstream, err = x.client.pool.get(ctx, &a.demand, x)
		if err == nil || errors.Is(err, errRerouted) {
			x.refused = x.refused[:len(x.refused)-1]
		}
		if err == nil {
			return a, false, nil
		}
		if errors.Is(err, errRerouted) {
			a.outlier.End(outlier.Unknown)
			continue
		}
		err = a.failConnect(ctx, err)
		if ctx.Err() != nil {
			return nil, false, err
		}
		isUnreachable := errors.Is(err, proxy.ErrUnreachable)
		mayRecover = mayRecover || isUnreachable && !isDown(x, b.place())
		hasResponded = hasResponded || !isUnreachable
		if last == nil || !errors.Is(err, proxy.ErrDenied) { // a client that any cluster allows should try again
			last = err
		}
	}
}

// choose returns the first backend that has not refused the request. A retry prefers one that it has not tried, but only among equals:
// one failure sends nothing to a cluster that an operator has switched off.
func (x *exchange) choose() (best Backend, found bool) {
	x.Backends(x.client.to, x.rule, x.scope, func(b Backend) bool {
		if slices.Contains(x.refused, b.place()) {
			return true
		}
		if found && (b.Rank != best.Rank || b.Standby != best.Standby) {
			return false
		}
		wasTried := slices.ContainsFunc(x.tried, func(u *upstream) bool { return u.group.place == b.place() })
		if !found || !wasTried {
			best, found = b, true
		}
		return wasTried
	})
	return best, found
}

// hasAlternative implements routing.
func (x *exchange) hasAlternative() bool {
	b, found := x.choose()
	return found && !b.Down
}

// lookUp implements routing.
func (x *exchange) lookUp(at place) (current Backend, found bool) {
	x.Backends(x.client.to, x.rule, x.scope, func(b Backend) bool {
		current, found = b, b.place() == at
		return !found
	})
	return current, found
}

// isEjected implements ejections.
func (a *attempt) isEjected(server netip.AddrPort) bool {
	return a.Tunnel.IsEjected(a.backend.Target, a.backend.Cluster, outlier.Scope{Client: a.scope.Client, Path: a.scope.Path, Server: server})
}

// isEjectedForAllPaths implements ejections.
func (a *attempt) isEjectedForAllPaths(server netip.AddrPort) bool {
	return a.Tunnel.IsEjected(a.backend.Target, a.backend.Cluster, outlier.Scope{Client: a.scope.Client, Server: server})
}
