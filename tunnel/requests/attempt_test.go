package requests_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
)

// describeRequest responds with all that it has received.
func describeRequest(_ string, w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	maps.Copy(w.Header(), http.Header{"Date": nil, "Content-Type": nil, "Set-Cookie": {"a=1", "b=2"}})
	switch r.URL.Path {
	case "/trailers":
		w.Header().Set("Trailer", "Announced")
		defer maps.Copy(w.Header(), http.Header{"Announced": {"1"}, http.TrailerPrefix + "Late": {"2"}})
	case "/empty":
		w.WriteHeader(http.StatusNoContent)
	case "/hints":
		w.WriteHeader(http.StatusEarlyHints)
	}
	fmt.Fprintf(w, "<html>%s %s %s %q %q %q %v", r.Method, r.RequestURI, r.Host, r.Header, body, r.Trailer, err)
}

func describeResponse(t *testing.T, res *http.Response, err error) string {
	require.NoError(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return fmt.Sprintf("%d %q %s %q", res.StatusCode, res.Header, body, res.Trailer)
}

func sendRaw(t *testing.T, address, text string) (net.Conn, *bufio.Reader) {
	c, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	_, err = io.WriteString(c, strings.ReplaceAll(text, "\n", "\r\n"))
	require.NoError(t, err)
	return c, bufio.NewReader(c)
}

func exchangeRaw(t *testing.T, address, text string) (all string) {
	for _, r := sendRaw(t, address, text); ; {
		res, err := http.ReadResponse(r, &http.Request{Method: strings.Fields(text)[0]})
		if all += describeResponse(t, res, err); res.StatusCode >= 200 {
			return all
		}
	}
}

func TestSameAsDirect(t *testing.T) {
	t.Parallel()
	s := newWebShop(t, describeRequest)
	targets := []string{"/", "/a/../b//c/./?", "//double?x", "/%2f%7E;v=1?a=1;b=%zz&c", `/{"raw"}|ü`, "/trailers", "/empty", "/hints"}
	requests := []string{
		"OPTIONS * HTTP/1.1\nHost: web\n\n",
		"HEAD / HTTP/1.1\nHost: WEB.shop.global.:80\n\n",
		"PURGE http://other/path?q HTTP/1.1\nHost: other\n\n",
		"GET / HTTP/1.1\nHost: web\nForwarded: for=a\nX-Forwarded-For: b\nX-Forwarded-For: c\nCookie: a=1\nCookie: b=2\nEmpty:\nProxy-Authorization: x\nTE: trailers\ntraceparent: x\n\n",
		"GET / HTTP/1.1\nHost: web\nContent-Length: 4\nUser-Agent: x\nAccept-Encoding: br\n\nbody",
		"PUT / HTTP/1.1\nHost: web\nContent-Length: 4\nExpect: 100-continue\n\nbody",
		"POST / HTTP/1.1\nHost: web\nTransfer-Encoding: chunked\nTrailer: Sum\n\n2\nab\n1\nc\n0\nSum: 3\n\n",
		"DELETE / HTTP/1.1\nHost: web\nTransfer-Encoding: chunked\n\n0\nUnannounced: 1\n\n",
		"POST / HTTP/1.1\nHost: web\nContent-Length: 1000000\n\n" + strings.Repeat("0123456789", 100_000),
	}
	for _, target := range targets {
		requests = append(requests, "GET "+target+" HTTP/1.1\nHost: web\n\n")
	}
	for _, text := range requests {
		require.Equal(t, exchangeRaw(t, s.serverOf("east"), text), exchangeRaw(t, s.virtual, text))
	}
	for i, target := range targets {
		exchange := func(address string) string {
			r, err := http.NewRequest(http.MethodPatch, "http://web"+target, strings.NewReader(strings.Repeat("0123456789", i*10_000)))
			require.NoError(t, err)
			if r.Header["X-Two"] = []string{"a", "b"}; i%2 == 1 {
				r.Trailer, r.ContentLength = http.Header{"Sum": {"1"}}, -1
			}
			res, err := s.client(apiPod, address, true).RoundTrip(r)
			return describeResponse(t, res, err)
		}
		require.Equal(t, exchange(s.serverOf("east")), exchange(s.virtual))
	}
}

func TestMalformedRequests(t *testing.T) {
	t.Parallel()
	received := make(chan string, 100)
	s := newShop(t, func(_ string, l net.Listener) {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			var raw strings.Builder
			if r, err := http.ReadRequest(bufio.NewReader(io.TeeReader(c, &raw))); err == nil {
				if _, err := io.ReadAll(r.Body); err == nil {
					received <- raw.String()
					fmt.Fprint(c, "HTTP/1.1 204 \r\nConnection: close\r\n\r\n")
				}
			}
			_ = c.Close()
		}
	})
	const post = "POST / HTTP/1.1\nHost: web\n"
	for text, status := range map[string]string{
		post + "Transfer-Encoding: chunked\nTrailer: a b\n\n0\n\n": "400",
		post + "Host: other\n\n":                                   "400",
		post + "Content-Length: 1\nContent-Length: 2\n\nab":        "400",
		post + "Content-Length: +1\n\na":                           "400",
		post + "Transfer-Encoding : chunked\n\n0\n\n":              "400",
		post + "Transfer-Encoding: chunked\n\nzz\nab\n0\n\n":       "400",
		post + "Transfer-Encoding: gzip, chunked\n\n0\n\n":         "501", // RFC 9112, section 6.1
		post + "X: " + strings.Repeat("x", 80_000) + "\n\n":        "431",
		post + strings.Repeat("X: x\n", 501) + "\n":                "431",
		"CONNECT other:25 HTTP/1.1\nHost: other\n\n":               "405",
	} {
		require.Equal(t, status, exchangeRaw(t, s.virtual, text)[:3], "%.80s", text)
	}
	require.Empty(t, received)
	exchangeRaw(t, s.virtual, post+"Content-Length: 3\nTransfer-Encoding: chunked\n\n1;x\na\n0\n\n")
	require.Equal(t, "POST / HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n", <-received)
}

func TestStreams(t *testing.T) {
	t.Parallel()
	s := newWebShop(t, func(_ string, w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		if r.Header.Get("Upgrade") == "websocket" {
			c, rw, _ := control.Hijack()
			defer c.Close()
			fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello ")
			_, _ = io.Copy(c, rw.Reader)
			return
		}
		_ = control.EnableFullDuplex()
		_, _ = io.CopyN(w, r.Body, 4)
		_ = control.Flush()
		_, _ = io.Copy(io.Discard, r.Body)
		panic(http.ErrAbortHandler)
	})
	c, r := sendRaw(t, s.virtual, "GET / HTTP/1.1\nHost: web\nConnection: keep-alive, Upgrade\nUpgrade: websocket\n\nearly ")
	res, err := http.ReadResponse(r, nil)
	require.Contains(t, describeResponse(t, res, err), "101")
	fmt.Fprint(c, "late")
	require.NoError(t, c.(*net.TCPConn).CloseWrite())
	all, err := io.ReadAll(r)
	require.NoError(t, err)
	require.Equal(t, "hello early late", string(all))

	for _, http2 := range []bool{false, true} {
		body, more := io.Pipe()
		request, _ := http.NewRequest(http.MethodPost, "http://web/", body)
		go fmt.Fprint(more, "ping")
		res, err := s.client(apiPod, s.virtual, http2).RoundTrip(request)
		require.NoError(t, err)
		_, err = io.CopyN(io.Discard, res.Body, 4)
		require.NoError(t, errors.Join(err, more.Close()), "both directions stream at once")
		_, err = io.ReadAll(res.Body)
		require.Error(t, err, "a response that was cut off does not look complete")
		_ = res.Body.Close()
	}
}

func TestTLSStaysAtLayer4(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ string, l net.Listener) {
		if c, err := l.Accept(); err == nil {
			_, _ = io.CopyN(c, c, 3)
			_ = c.Close()
		}
	})
	_, r := sendRaw(t, s.virtual, "\x16\x03\x01")
	all, _ := io.ReadAll(r)
	require.Equal(t, "\x16\x03\x01", string(all))
}

// TestGRPCInterop runs the cases of grpc-go's interop client. One that fails ends the process with its message.
func TestGRPCInterop(t *testing.T) {
	t.Parallel()
	s := newShop(t, func(_ string, l net.Listener) {
		server := grpc.NewServer()
		testgrpc.RegisterTestServiceServer(server, interop.NewTestServer())
		defer server.Stop()
		_ = server.Serve(l)
	})
	conn, err := grpc.NewClient(s.virtual, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()
	for _, run := range []func(context.Context, testgrpc.TestServiceClient, ...grpc.CallOption){
		interop.DoEmptyUnaryCall, interop.DoLargeUnaryCall, interop.DoClientStreaming, interop.DoServerStreaming, interop.DoPingPong, interop.DoEmptyStream,
		interop.DoTimeoutOnSleepingServer, interop.DoCancelAfterBegin, interop.DoCancelAfterFirstResponse, interop.DoCustomMetadata,
		interop.DoStatusCodeAndMessage, interop.DoSpecialStatusMessage,
	} {
		run(t.Context(), testgrpc.NewTestServiceClient(conn))
	}
	interop.DoUnimplementedMethod(t.Context(), conn)
	interop.DoUnimplementedService(t.Context(), testgrpc.NewUnimplementedServiceClient(conn))
}
