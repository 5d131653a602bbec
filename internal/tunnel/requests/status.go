package requests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// The errors that the tunnel itself responds with, beside those of package proxy.
var (
	errNoBackend = errors.New("no cluster can serve it: run `isthmus explain`")
	errFull      = errors.New("too many requests are waiting for its servers: scale them up, or raise isthmus.dev/max-requests")
	errTimeout   = errors.New("the timeout of its VirtualService has passed")
	errReset     = errors.New("the connection to the server was lost")
	errStale     = errors.New("the server has closed a reused connection")
	errMalformed = errors.New("the server's response is malformed")
	errBody      = errors.New("the request's body is malformed or incomplete")
	errHeader    = errors.New("the request's header is malformed, or too large for the server")
	errTooCostly = errors.New("the request's path or header is too long for the regular expressions of its VirtualService")
	errConnect   = errors.New("CONNECT is not supported with `balance: request`")
)

// The codes of gRPC that the tunnel itself responds with.
const (
	grpcCancelled, grpcDeadline, grpcDenied      = "1", "4", "7"
	grpcExhausted, grpcInternal, grpcUnavailable = "8", "13", "14"
)

// statusCancelled is nginx's for a client that has gone.
const statusCancelled = 499

func isGRPC(r *http.Request) bool {
	return strings.HasPrefix(valueOf(r.Header, "Content-Type"), "application/grpc")
}

// statusOf returns the HTTP status of a response. A gRPC code counts as the client's or the server's error, as in google.rpc.Code.
func (a *attempt) statusOf() int {
	switch a.grpcCode {
	case "", "0":
		return a.res.StatusCode
	case "2", grpcDeadline, "12", grpcInternal, grpcUnavailable, "15":
		return http.StatusInternalServerError
	}
	return http.StatusBadRequest
}

// grpcTimeout returns the value of the header grpc-timeout, or zero if it is invalid or longer than anything that a request waits for.
func grpcTimeout(value string) time.Duration {
	if value == "" {
		return 0
	}
	n, err := strconv.ParseInt(value[:len(value)-1], 10, 32)
	unit := grpcTimeUnits[value[len(value)-1]]
	if err != nil || n < 0 || unit == 0 || time.Duration(n) > idleTimeout/unit {
		return 0
	}
	return time.Duration(n) * unit
}

var grpcTimeUnits = map[byte]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

func classify(err error) (status int, grpcCode string) {
	switch {
	case errors.Is(err, proxy.ErrDenied):
		return http.StatusForbidden, grpcDenied
	case errors.Is(err, proxy.ErrLimited):
		return http.StatusTooManyRequests, grpcExhausted
	case errors.Is(err, errBody), errors.Is(err, errHeader):
		return http.StatusBadRequest, grpcInternal
	case errors.Is(err, errTooCostly):
		return http.StatusRequestHeaderFieldsTooLarge, grpcInternal
	case errors.Is(err, errMalformed):
		return http.StatusBadGateway, grpcInternal
	case errors.Is(err, errConnect):
		return http.StatusMethodNotAllowed, grpcInternal
	case errors.Is(err, context.Canceled):
		return statusCancelled, grpcCancelled
	case errors.Is(err, errTimeout), errors.Is(err, context.DeadlineExceeded):
		return http.StatusGatewayTimeout, grpcDeadline
	case errors.Is(err, errReset), errors.Is(err, errStale):
		return http.StatusBadGateway, grpcUnavailable
	}
	return http.StatusServiceUnavailable, grpcUnavailable
}

func setGRPCStatus(h http.Header, prefix, code string, err error) {
	h[prefix+"Grpc-Status"], h[prefix+"Grpc-Message"] = []string{code}, []string{url.PathEscape("isthmus: " + err.Error())}
}

// fail responds with the tunnel's own error.
func (x *exchange) fail(err error) {
	h, code := x.w.Header(), ""
	x.status, code = classify(err)
	if errors.Is(err, proxy.ErrDenied) && x.client.identity.Pod == "" {
		h.Set("Connection", "close") // the next one may be identified
	}
	switch {
	case errors.Is(err, errStale): // clients know which of their requests they may repeat after that
		_ = x.client.Close()
	case isGRPC(x.in):
		h.Set("Content-Type", x.in.Header.Get("Content-Type"))
		setGRPCStatus(h, "", code, err)
		x.writeHeader(http.StatusOK)
	default:
		text := fmt.Sprintf("isthmus: %s: %v\n", x.client.to.Service, err)
		h.Set("Content-Type", "text/plain; charset=utf-8")
		h.Set("Content-Length", strconv.Itoa(len(text)))
		x.writeHeader(x.status)
		_, _ = io.WriteString(x.w, text)
	}
}
