package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/pires/go-proxyproto"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// These commands run in Pods, as does `hello --name CLUSTER` in connectivity.go. The binary there may be older or newer than this one,
// so they are a protocol: commands, flags and JSON fields that a release has used must keep working.
var (
	statusCommand = []string{"/isthmus", "status", "-o", "json"}                                 // prints an api.Status
	retireCommand = []string{"/isthmus", "retire", "--force", "-c", "/etc/isthmus/watcher.yaml"} // and CLUSTER, --watcher ADDRESS …
	helloCommand  = []string{"/isthmus", "hello"}                                                // and HOST; prints a Reply
)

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

// status returns the status of one of the cluster's watchers.
func (c *cluster) status(ctx context.Context) (api.Status, error) {
	pod, err := c.PickPod(ctx, namespace, kubeclient.WatcherLabel)
	if err != nil {
		return api.Status{}, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return c.podStatus(ctx, pod)
}

func (c *cluster) podStatus(ctx context.Context, pod string) (s api.Status, err error) {
	// The command exits with 1 if it finds problems, but its output is still valid.
	out, err := c.ExecIn(ctx, namespace, pod, statusCommand...)
	if json.Unmarshal(out, &s) != nil {
		return s, fmt.Errorf("its watcher does not respond: %w", err)
	}
	return s, nil
}
