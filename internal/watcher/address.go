package watcher

import (
	"context"
	"errors"
	"net/url"
	"os"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// This file tells `isthmus status` about two problems with the API server: it does not supply the address that this
// watcher should advertise for gossip, or it does not respond at all. Both reach package status as State.NoAddress,
// where a *url.Error means the second.

// apiProblem is a failed lookup of the gossip address, or an outage of the API server.
type apiProblem struct {
	err        error     // nil if there is nothing to report
	since      time.Time // when the failures began
	hasAddress bool      // this lookup or an earlier one has succeeded
}

// findAddress gets the address that this watcher advertises from the API server. The gossip pool calls it twice a
// minute, so it also detects an unreachable API server.
func (w *Watcher) findAddress(ctx context.Context) (string, error) {
	address, err := kube.GossipAddress(ctx, w.client, w.virtual.namespace, os.Getenv("NODE_NAME"))

	next := &apiProblem{err: err, since: time.Now(), hasAddress: err == nil}
	if before := w.addressProblem.Load(); before != nil {
		next.hasAddress = next.hasAddress || before.hasAddress
		if before.err != nil {
			next.since = before.since
		}
	}

	// Once there is an address, the pool keeps using it, so only an outage is worth a report.
	if next.hasAddress && gotResponse(err) {
		next.err = nil
	}

	w.addressProblem.Store(next)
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
