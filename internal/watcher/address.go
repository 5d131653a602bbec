package watcher

import (
	"context"
	"errors"
	"net/url"
	"os"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// addressStatus says why the watcher cannot get its gossip address from the API server, for `isthmus status`.
type addressStatus struct {
	err      error     // nil if there is nothing to report
	since    time.Time // when the failures began
	wasFound bool      // some lookup has succeeded
}

// findAddress gets the address that this watcher advertises from the API server. It runs twice a minute, so it also
// detects an unreachable API server.
func (w *Watcher) findAddress(ctx context.Context) (string, error) {
	address, err := kube.GossipAddress(ctx, w.client, w.virtual.namespace, os.Getenv("NODE_NAME"))

	next := &addressStatus{err: err, since: time.Now(), wasFound: err == nil}
	if before := w.addressStatus.Load(); before != nil {
		next.wasFound = next.wasFound || before.wasFound
		if before.err != nil {
			next.since = before.since
		}
	}
	if next.wasFound && !isUnreachable(err) {
		next.err = nil // the previous address is still in use
	}

	w.addressStatus.Store(next)
	return address, err
}

// isUnreachable reports whether a request got no response from the API server.
func isUnreachable(err error) bool { return errors.As(err, new(*url.Error)) }

// apiOutageAfter is how long requests must fail to make an outage. It exceeds the timeout of one request.
const apiOutageAfter = 6 * time.Second

// apiOutage returns nil unless the API server has been unreachable for some time. findAddress would notice that only
// later, and does not run in a private cluster or with gossip.advertise.
func (w *Watcher) apiOutage() *addressStatus {
	since, err := w.source.APIOutage()
	if err == nil || time.Since(since) < apiOutageAfter {
		return nil
	}

	// Report an error response, such as a load balancer's 503, as an unreachable API server too.
	if !isUnreachable(err) {
		err = &url.Error{Op: "Get", URL: kube.LeaseName, Err: err}
	}
	return &addressStatus{err: err, since: since}
}

// apiDownFor returns the duration of the apiOutage, or 0.
func (w *Watcher) apiDownFor() time.Duration {
	if outage := w.apiOutage(); outage != nil {
		return time.Since(outage.since)
	}
	return 0
}
