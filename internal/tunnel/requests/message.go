package requests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/net/http/httpguts"

	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// httputil.ReverseProxy is not used: it changes queries and forwarding headers, drops the trailers of requests, and cannot end a
// gRPC response with a status.

const copySize = 16 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copySize]byte) }}

// The codes of gRPC that the tunnel itself responds with.
const (
	grpcCancelled, grpcDeadline, grpcDenied      = "1", "4", "7"
	grpcExhausted, grpcInternal, grpcUnavailable = "8", "13", "14"
)

// statusCancelled is nginx's for a client that has gone.
const statusCancelled = 499

func isGRPC(r *http.Request) bool {
	return strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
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

// sizeOf estimates the memory of a header.
func sizeOf(h http.Header) (n int) {
	for name, values := range h {
		for _, value := range values {
			n += 64 + len(name) + len(value)
		}
	}
	return n
}

// stripHeader removes what is about one connection (RFC 9110, section 7.6.1).
func stripHeader(h http.Header) {
	for _, names := range h["Connection"] {
		for name := range strings.SplitSeq(names, ",") {
			h.Del(strings.TrimSpace(name))
		}
	}
	for _, name := range [...]string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Transfer-Encoding", "Upgrade"} {
		delete(h, name)
	}
}

// stripRequestHeader keeps an upgrade, unless it is to h2c, which would pin all further requests to one server.
func stripRequestHeader(h http.Header) {
	protocols, trailers := h["Upgrade"], httpguts.HeaderValuesContainsToken(h["Te"], "trailers")
	upgrade := protocols != nil && httpguts.HeaderValuesContainsToken(h["Connection"], "upgrade") && !httpguts.HeaderValuesContainsToken(protocols, "h2c")
	if stripHeader(h); upgrade {
		h["Connection"], h["Upgrade"] = []string{"Upgrade"}, protocols
	}
	if trailers {
		h["Te"] = []string{"trailers"}
	}
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // or net/http adds its own
	}
}

// outgoing returns the request for the server. Its framing is written again, so that of the client never gets there.
func (a *attempt) outgoing(ctx context.Context) *http.Request {
	in := a.in
	target := url.URL{Opaque: in.RequestURI}
	if strings.HasPrefix(in.RequestURI, "//") { // as Opaque, it would get a scheme
		target = *in.URL
	}
	target.Scheme, target.Host = "http", cmp.Or(in.Host, a.client.to.Service)
	out := (&http.Request{Method: in.Method, URL: &target, Header: in.Header, ContentLength: in.ContentLength, TransferEncoding: in.TransferEncoding}).WithContext(ctx)
	out.ProtoMajor, out.ProtoMinor = 1, 1 // or the transport does not wait for 100 Continue
	if a.body != nil {
		a.body.attach(out, a.upstream.closed)
	}
	return out
}

// forwardInterim passes on responses such as 103. net/http sends 100 itself, when the body is first read.
func (a *attempt) forwardInterim(status int, header textproto.MIMEHeader) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.in.Header["Expect"] != nil { // it would race with that 100
		return nil
	}
	if status != http.StatusContinue && !a.returned && a.in.ProtoMajor == 1 && a.in.ProtoMinor > 0 { // in HTTP/2, a slow client would block all streams
		maps.Copy(a.w.Header(), header)
		a.w.WriteHeader(status)
		clear(a.w.Header())
	}
	return nil
}

// writeHeader starts the response. "Connection: close" also makes net/http send GOAWAY.
func (x *exchange) writeHeader(status int) {
	h := x.w.Header()
	if !x.body.commit() && x.in.ProtoMajor == 1 || x.leaving.Load() || !x.Wants(x.client.to) {
		h.Set("Connection", "close")
	}
	for _, name := range [...]string{"Content-Type", "Date"} {
		if h[name] == nil {
			h[name] = nil // or net/http adds it
		}
	}
	if x.in.ProtoMajor == 2 && h["Content-Length"] == nil {
		h["Content-Length"] = nil
	}
	x.w.WriteHeader(status)
}

// respond passes the result of the last attempt to the client.
func (a *attempt) respond() {
	if a.err != nil || !isGRPC(a.in) || a.grpcCode != "" { // before the client can send its next request
		a.reportVerdict()
	}
	if a.err != nil {
		a.fail(a.err)
		return
	}
	if a.status = a.statusOf(); a.status == http.StatusSwitchingProtocols {
		a.switchProtocols()
		return
	}
	h := a.w.Header()
	stripHeader(a.res.Header)
	if maps.Copy(h, a.res.Header); len(a.res.Trailer) > 0 {
		h.Set("Trailer", strings.Join(slices.Sorted(maps.Keys(a.res.Trailer)), ", "))
	}
	a.writeHeader(a.res.StatusCode)
	if a.res.StatusCode == http.StatusNotModified { // its Content-Length announces no body
		return
	}
	if a.err = a.copyBody(); a.err != nil {
		a.abort()
		return
	}
	for name, values := range a.res.Trailer {
		delete(h, name) // an announced trailer would repeat a header of that name
		h[http.TrailerPrefix+name] = values
	}
	a.grpcCode = cmp.Or(a.grpcCode, a.res.Trailer.Get("Grpc-Status"))
	a.status = a.statusOf()
}

// copyBody flushes whenever more may follow. So an empty response ends with its header, as gRPC's errors must.
func (a *attempt) copyBody() error {
	chunk := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(chunk)
	for copied := int64(0); ; {
		if a.res.ContentLength < 0 || copied > 0 && copied < a.res.ContentLength {
			a.w.(http.Flusher).Flush()
		}
		n, err := a.res.Body.Read(chunk[:])
		if copied += int64(n); n > 0 {
			a.reportVerdict() // a gRPC stream that delivers works, and may have its status only days later
			a.upstream.hold(-n - frameOverhead)
			if _, err := a.w.Write(chunk[:n]); err != nil {
				return context.Canceled
			}
		}
		if err == io.EOF { //nolint:errorlint // errors that wrap it are about the connection
			return nil
		} else if err != nil {
			return a.explain(err)
		}
	}
}

// abort ends a response that has begun, so that the client cannot take it for complete.
func (a *attempt) abort() {
	var code string
	if a.status, code = classify(a.err); isGRPC(a.in) && a.in.ProtoMajor == 2 {
		setGRPCStatus(a.w.Header(), http.TrailerPrefix, code, a.err)
		return
	}
	if a.in.ProtoMajor == 1 {
		socket.Reset(a.client.Conn)
	}
	panic(http.ErrAbortHandler)
}

// switchProtocols copies both directions after an upgrade, such as to WebSocket.
func (a *attempt) switchProtocols() {
	server, ok := a.res.Body.(io.ReadWriter)
	if !ok || a.in.Header["Upgrade"] == nil || !a.body.commit() {
		a.fail(errReset)
		return
	}
	_, client, err := http.NewResponseController(a.w).Hijack()
	if err != nil {
		a.fail(errReset)
		return
	}
	defer func() { _ = a.client.Close() }()
	_, _ = fmt.Fprintf(client, "HTTP/1.1 %s\r\n", a.res.Status) // a failure shows when copying
	_ = a.res.Header.Write(client)
	_, _ = client.WriteString("\r\n")
	_ = client.Flush()
	reset := func() {
		socket.Reset(a.client.Conn)
		_ = a.upstream.Close()
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := io.Copy(server, client.Reader); err != nil || a.upstream.CloseWrite() != nil {
			reset()
		}
	})
	if _, err := io.Copy(a.client, server); err != nil || a.client.CloseWrite() != nil {
		reset()
	}
	wg.Wait()
}

func classify(err error) (status int, grpcCode string) {
	switch {
	case errors.Is(err, proxy.ErrDenied):
		return http.StatusForbidden, grpcDenied
	case errors.Is(err, proxy.ErrLimited):
		return http.StatusTooManyRequests, grpcExhausted
	case errors.Is(err, errBody), errors.Is(err, errHeader):
		return http.StatusBadRequest, grpcInternal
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
	if x.status, code = classify(err); errors.Is(err, proxy.ErrDenied) && x.client.identity.Pod == "" {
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
