package verify

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/pires/go-proxyproto"
)

// helloCommand takes a HOST, and prints a Reply. It is part of the protocol between versions that ../commands.go describes.
var helloCommand = []string{"/isthmus", "hello"}

// Reply is the result of a test Pod's request to a service in a remote cluster.
type Reply struct {
	Addresses []string `json:"addresses"`
	Agents    string   `json:"agents"`  // the error of a direct query to the agents, if one was made
	Server    string   `json:"server"`  // the response: the name of the cluster, or the client's address
	Problem   string   `json:"problem"` // the error of the step that failed
}

// Serve answers each request with the cluster's name until ctx ends. After a PROXY protocol header, it answers with the client's
// address instead.
func Serve(ctx context.Context, name string) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", ":8080")
	if err != nil {
		return err
	}
	return serve(ctx, listener, name)
}

func serve(ctx context.Context, listener net.Listener, name string) error {
	type connKey struct{}
	s := &http.Server{
		ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 30 * time.Second, MaxHeaderBytes: 16 << 10,
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, conn)
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			text := name
			if header := r.Context().Value(connKey{}).(*proxyproto.Conn).ProxyHeader(); header != nil {
				if client, _, ok := header.IPs(); ok {
					text = client.String()
				}
			}
			fmt.Fprintln(w, text)
		}),
	}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	optional := func(proxyproto.ConnPolicyOptions) (proxyproto.Policy, error) { return proxyproto.USE, nil }
	if err := s.Serve(&proxyproto.Listener{Listener: listener, ConnPolicy: optional}); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Call resolves a host name and sends it an HTTP request, as an application in a Pod would.
func Call(ctx context.Context, host string) (r Reply) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	if r.Addresses, err = net.DefaultResolver.LookupHost(ctx, host+"."); err != nil {
		r.Problem = err.Error()
		agents := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 2 * time.Second}).DialContext(ctx, network, "isthmus-dns.isthmus.svc:53")
		}}
		if _, err := agents.LookupHost(ctx, host+"."); err != nil {
			r.Agents = err.Error()
		}
		return r
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host, nil)
	if err != nil {
		r.Problem = err.Error()
		return r
	}
	response, err := (&http.Client{Timeout: 3 * time.Second}).Do(request)
	if err != nil {
		r.Problem = err.Error()
		return r
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, 64))
	r.Server = strings.TrimSpace(string(text))
	if response.StatusCode != http.StatusOK || r.Server == "" {
		r.Server = response.Status
	}
	return r
}
