package requests

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/textproto"
	"net/url"
	"slices"
	"strings"
	"sync"

	"golang.org/x/net/http/httpguts"

	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// httputil.ReverseProxy is not used: it changes queries and forwarding headers, drops the trailers of requests, and cannot end a
// gRPC response with a status.

const copySize = 16 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copySize]byte) }}

// sizeOf estimates the memory of a header.
func sizeOf(h http.Header) (n int) {
	for name, values := range h {
		for _, value := range values {
			n += 64 + len(name) + len(value)
		}
	}
	return n
}

// valueOf is h.Get for a name that is in canonical form already.
func valueOf(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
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
	target := a.targetOf(in.RequestURI, cmp.Or(in.Host, a.client.to.Service))
	out := (&http.Request{Method: in.Method, URL: target, Header: in.Header, ContentLength: in.ContentLength, TransferEncoding: in.TransferEncoding}).WithContext(ctx)
	out.ProtoMajor, out.ProtoMinor = 1, 1 // or the transport does not wait for 100 Continue
	if a.body != nil {
		a.body.attach(out, a.upstream.closed)
	}
	return out
}

// targetOf returns the URL that makes net/http send a request target unchanged.
func (a *attempt) targetOf(raw, host string) *url.URL {
	if !strings.HasPrefix(raw, "//") {
		a.url = url.URL{Scheme: "http", Host: host, Opaque: raw}
		return &a.url
	}
	// As Opaque, such a path would be taken for a host.
	if parsed := *a.in.URL; parsed.RequestURI() == raw {
		parsed.Scheme, parsed.Host = "http", host
		return &parsed
	}
	// Only the absolute form avoids its being encoded again. net/http shortens that for HTTP/2, and the upstream does for HTTP/1.
	a.upstream.omit.Store(new([]byte("http://" + host)))
	return &url.URL{Scheme: "http", Host: host, Opaque: "//" + host + raw}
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
	if !a.dependsOnBody() {
		a.reportOutcome()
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
		a.reportOutcome()
		a.abort()
		return
	}
	for name, values := range a.res.Trailer {
		delete(h, name) // an announced trailer would repeat a header of that name
		h[http.TrailerPrefix+name] = values
	}
	a.grpcCode = cmp.Or(a.grpcCode, valueOf(a.res.Trailer, "Grpc-Status"))
	a.status = a.statusOf()
}

// copyBody flushes whenever more may follow. So an empty response ends with its header, as gRPC's errors must.
func (a *attempt) copyBody() error {
	chunk := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(chunk)
	for {
		isIncomplete := a.copied > 0 && a.copied < a.res.ContentLength
		if a.res.ContentLength < 0 || isIncomplete {
			a.w.(http.Flusher).Flush()
		}
		n, err := a.readBody(chunk[:])
		if n > 0 {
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
	a.client.isUpgraded.Store(true)
	a.client.releaseHeader()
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
