// Package apiserver tells an unreachable API server from one that refuses a request, and pauses between attempts.
package apiserver

import (
	"context"
	"errors"
	"net/http"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// Transport reports requests that did not reach a working API server. client-go retries some of them, so its callers see only the last
// response.
type Transport struct{ Next http.RoundTripper }

type failedAttempt struct{}

// WithFailureHook returns a context whose requests call failed for each attempt that fails.
func WithFailureHook(ctx context.Context, failed func()) context.Context {
	return context.WithValue(ctx, failedAttempt{}, failed)
}

// RoundTrip implements [http.RoundTripper].
func (a Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := a.Next.RoundTrip(r)
	failed, _ := r.Context().Value(failedAttempt{}).(func())
	if failed != nil && r.Context().Err() == nil && (err != nil || isUnavailableStatus(response.StatusCode) && !isThrottled(response)) {
		failed()
	}
	return response, err
}

// isUnavailableStatus reports whether a status code is that of a load balancer without an API server, or of an API server that is starting. 429 means that
// it has not read its storage yet, unless it is throttling.
func isUnavailableStatus(code int) bool {
	switch code {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// isThrottled distinguishes an overloaded API server from one that is starting. API Priority and Fairness responds with plain text, and a storage
// that is not ready with a Status. client-go honors Retry-After, and nothing is lost meanwhile.
func isThrottled(response *http.Response) bool {
	return response.StatusCode == http.StatusTooManyRequests && strings.HasPrefix(response.Header.Get("Content-Type"), "text/")
}

// IsUnreachable reports whether err means that no working API server was reached.
func IsUnreachable(err error) bool {
	var answer apierrors.APIStatus
	return err != nil && (!errors.As(err, &answer) || isUnavailableStatus(int(answer.Status().Code)))
}
