package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// This file gives each refused inbound connection a reason, a word that labels it in the metrics and in the log.

// refusal is the error about an inbound connection that is refused, or that cannot be forwarded.
type refusal struct {
	reason string // a refused… constant of metrics.go, or a splice… constant of splice.go
	err    error
}

func (r *refusal) Error() string { return r.err.Error() }
func (r *refusal) Unwrap() error { return r.err }

// refusalf returns a refusal, whose error is formatted as by fmt.Errorf.
func refusalf(reason, format string, args ...any) error {
	return &refusal{reason: reason, err: fmt.Errorf(format, args...)}
}

// reasonOf returns the metric's label value for an error during a handshake. Any unknown error counts as one of TLS.
func reasonOf(err error) string {
	var r *refusal
	var untrusted *trust.RefusedError
	switch {
	case errors.As(err, &r):
		return r.reason
	case errors.As(err, &untrusted):
		return string(untrusted.Reason)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return refusedTimeout
	case errors.Is(err, errHello):
		return refusedHello
	}
	return refusedTLS
}

// isAboutCertificate reports whether a hello is refused because the peer's certificate has another role or name.
func isAboutCertificate(err error) bool {
	reason := reasonOf(err)
	return reason == refusedRole || reason == refusedName
}

// reportRefusal counts and logs a refused connection, and keeps a refused certificate for Findings. The caller closes the
// connection.
func (t *Transport) reportRefusal(from net.Addr, reason string, err error) {
	t.metrics.refused.WithLabelValues(reason).Inc()
	t.recordRefusedCert(err)
	t.log.Warn("connection refused", "from", from.String(), "reason", reason, "error", err)
}
