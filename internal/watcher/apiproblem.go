package watcher

import (
	"context"
	"errors"
	"net/url"
	"os"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// `isthmus status` reports two problems with the API server:
//
//   - An outage: its requests fail. Package status recognizes an outage by the error's type, *url.Error.
//   - A missing gossip address: the server responds, but the watchers' load balancer is still pending, for example.
//
// Two kinds of requests notice them. The leader election's must always succeed, so any lasting error is an outage. The
// lookup of the gossip address also fails if there is no address, so only a missing response is an outage there.

// apiProblem is one of these problems.
type apiProblem struct {
	err   error     // nil if there is no problem
	since time.Time // when the failures began
}

// currentAPIProblem returns an outage of the API server, or else the problem of the last address lookup.
func (w *Watcher) currentAPIProblem() apiProblem {
	if outage := w.apiOutage(); outage != nil {
		return *outage
	}
	if lookup := w.addressLookup.Load(); lookup != nil {
		return lookup.apiProblem
	}
	return apiProblem{}
}

// findAddress gets the gossip address that this watcher advertises from the API server, and records the outcome.
// The gossip pool calls it twice a minute.
func (w *Watcher) findAddress(ctx context.Context) (string, error) {
	address, err := kube.GossipAddress(ctx, w.client, w.namespace, os.Getenv("NODE_NAME"))

	lookup := ptr.Deref(w.addressLookup.Load(), addressLookup{})
	lookup.record(err)
	w.addressLookup.Store(&lookup)
	return address, err
}

// addressLookup is the outcome of the calls of findAddress so far.
type addressLookup struct {
	apiProblem
	hasEverSucceeded bool
}

// record adds the outcome of another call.
func (l *addressLookup) record(err error) {
	wasFailing := l.err != nil
	if !wasFailing {
		l.since = time.Now()
	}

	switch {
	case err == nil:
		l.err = nil
		l.hasEverSucceeded = true
	case l.hasEverSucceeded && gotResponse(err):
		l.err = nil // this is no outage, and the pool keeps using the address that it has
	default:
		l.err = err
	}
}

// gotResponse reports whether a request was answered, even if with an error. net/http returns a *url.Error otherwise.
func gotResponse(err error) bool { return !errors.As(err, new(*url.Error)) }

// apiOutageAfter is how long requests must fail to make an outage. It exceeds the timeout of one request.
const apiOutageAfter = 6 * time.Second

// apiOutage returns the outage that the leader election has noticed, once it has lasted for apiOutageAfter, or else
// nil. findAddress would notice it only later, and does not run in a private cluster or with gossip.advertise.
func (w *Watcher) apiOutage() *apiProblem {
	since, err := w.source.APIOutage()
	if err == nil || time.Since(since) < apiOutageAfter {
		return nil
	}

	// An error response, such as a load balancer's 503, is an outage too. Wrap it in a *url.Error, because package
	// status recognizes an outage by that type. The URL is not shown.
	if gotResponse(err) {
		err = &url.Error{Op: "Get", URL: kube.LeaseName, Err: err}
	}
	return &apiProblem{err: err, since: since}
}

// apiDownFor returns the duration of the apiOutage, or 0. Heartbeats carry it to remote clusters.
func (w *Watcher) apiDownFor() time.Duration {
	if outage := w.apiOutage(); outage != nil {
		return time.Since(outage.since)
	}
	return 0
}
