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

// apiProblem is a problem with the API server, for `isthmus status`. If err is a *url.Error, status reports an outage.
// Any other error means that the API server responds, but does not supply the watcher's gossip address: for example,
// because the load balancer is still pending.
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

// addressLookup is the outcome of a call of findAddress.
type addressLookup struct {
	apiProblem
	hasEverSucceeded bool // in this call or an earlier one
}

// findAddress gets the gossip address that this watcher advertises from the API server, and records the outcome.
// The gossip pool calls it twice a minute.
func (w *Watcher) findAddress(ctx context.Context) (string, error) {
	address, err := kube.GossipAddress(ctx, w.client, w.namespace, os.Getenv("NODE_NAME"))

	lookup := &addressLookup{apiProblem: apiProblem{err: err, since: time.Now()}}
	previous := ptr.Deref(w.addressLookup.Load(), addressLookup{})
	lookup.hasEverSucceeded = err == nil || previous.hasEverSucceeded
	if previous.err != nil {
		lookup.since = previous.since
	}

	// Once there is an address, the pool keeps using it, so only an outage is worth a report.
	if lookup.hasEverSucceeded && gotResponse(err) {
		lookup.err = nil
	}

	w.addressLookup.Store(lookup)
	return address, err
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
