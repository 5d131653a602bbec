// Package httpproxy is an HTTP proxy for tests. It knows only CONNECT.
package httpproxy

import (
	"encoding/base64"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Proxy runs until the test ends.
type Proxy struct {
	Addr string

	credentials string
	mu          sync.Mutex
	targets     map[string]bool
}

// Start listens at an address. credentials is USER:PASSWORD. Like Squid's default, the proxy refuses port 25.
func Start(t testing.TB, addr, credentials string) *Proxy {
	l, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	p := &Proxy{Addr: l.Addr().String(), credentials: "Basic " + base64.StdEncoding.EncodeToString([]byte(credentials)), targets: map[string]bool{}}
	server := &http.Server{Handler: p, ReadHeaderTimeout: time.Minute}
	t.Cleanup(func() { _ = server.Close() })
	go func() { _ = server.Serve(l) }()
	return p
}

// Targets returns the addresses that clients have asked for.
func (p *Proxy) Targets() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.targets))
}

func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	p.targets[r.Host] = true
	p.mu.Unlock()
	switch {
	case r.Header.Get("Proxy-Authorization") != p.credentials:
		w.WriteHeader(http.StatusProxyAuthRequired)
		return
	case r.Method != http.MethodConnect || r.URL.Port() == "25":
		w.WriteHeader(http.StatusForbidden)
		return
	}
	server, err := net.Dial("tcp", r.Host)
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	defer server.Close()
	client, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer client.Close()
	_, _ = io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
	go func() {
		defer server.Close()
		_, _ = io.Copy(server, client)
	}()
	_, _ = io.Copy(client, server)
}
