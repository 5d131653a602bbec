package simshop

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/isthmus-dns/isthmus/test/lib/simnet"
)

// Protocol is how a client sends its requests.
type Protocol string

// The protocols. All but Reconnecting keep their connections.
const (
	Reconnecting Protocol = "reconnecting"
	HTTP1        Protocol = "HTTP1"
	HTTP2        Protocol = "HTTP2"
	GRPC         Protocol = "gRPC"
)

// Protocols are all of them.
var Protocols = []Protocol{Reconnecting, HTTP1, HTTP2, GRPC}

// Client is a Pod in west.
type Client struct {
	Host *simnet.Host
	// Transport is nil for gRPC.
	Transport *http.Transport

	shop *Shop
	grpc *grpc.ClientConn
}

// NewClient returns a client with the defaults of net/http or grpc-go. It connects at its first request.
func (s *Shop) NewClient(protocol Protocol, options ...grpc.DialOption) *Client {
	c := &Client{shop: s}
	c.Host, _ = s.newHost(West)
	s.running.Go(func() {
		<-s.ctx.Done()
		c.Host.Kill()
	})
	if protocol == GRPC {
		options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(c.Host.Dial))
		conn, err := grpc.NewClient("passthrough:///"+netip.AddrPortFrom(virtualIP, grpcPort).String(), options...)
		require.NoError(s.t, err)
		context.AfterFunc(s.ctx, func() { _ = conn.Close() })
		c.grpc = conn
		return c
	}
	c.Transport = &http.Transport{
		Protocols: &http.Protocols{}, DisableKeepAlives: protocol == Reconnecting,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return c.Dial(ctx) },
	}
	c.Transport.Protocols.SetHTTP1(protocol != HTTP2)
	c.Transport.Protocols.SetUnencryptedHTTP2(protocol == HTTP2)
	return c
}

// Dial connects to the service's HTTP port.
func (c *Client) Dial(ctx context.Context) (net.Conn, error) {
	return c.Host.Dial(ctx, netip.AddrPortFrom(virtualIP, httpPort).String())
}

// Request is a POST or a unary call. The zero value is a small one that succeeds at once.
type Request struct {
	// Path has the form of a gRPC method.
	Path   string
	Upload int // bytes
	// Wait is how long the server takes, and Status what it then replies. In gRPC, most errors are INTERNAL.
	Wait   time.Duration
	Status int
	// Timeout is the client's. The default is 30 s.
	Timeout time.Duration
}

// Result is what a client has got.
type Result struct {
	ID   uint64
	Sent time.Time
	Took time.Duration
	// Pod is the name of the one that has served the request. It is empty if Err is set.
	Pod string
	Err error
}

// Cluster returns the cluster that has served the request, or "error".
func (r Result) Cluster() string {
	cluster, _, _ := strings.Cut(r.Pod, "-")
	return cmp.Or(cluster, "error")
}

// Do sends a request, and waits for the result.
func (c *Client) Do(r Request) Result {
	ctx, cancel := context.WithTimeout(c.shop.ctx, cmp.Or(r.Timeout, 30*time.Second))
	defer cancel()
	result := Result{ID: c.shop.lastID.Add(1), Sent: time.Now()}
	params := url.Values{"id": {fmt.Sprint(result.ID)}, "wait": {r.Wait.String()}, "status": {fmt.Sprint(r.Status)}}
	send := c.post
	if c.grpc != nil {
		send = c.invoke
	}
	result.Pod, result.Err = send(ctx, cmp.Or(r.Path, "/shop/get"), params, make([]byte, max(r.Upload, 10)))
	result.Took = time.Since(result.Sent)
	return result
}

// Count sends a request n times, a millisecond apart, and counts the results by Result.Cluster.
func (c *Client) Count(n int, r Request) map[string]int {
	counts := map[string]int{}
	for range n {
		counts[c.Do(r).Cluster()]++
		time.Sleep(time.Millisecond)
	}
	return counts
}

func (c *Client) post(ctx context.Context, path string, params url.Values, body []byte) (pod string, _ error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://web.shop.global"+path+"?"+params.Encode(), bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	res, err := c.Transport.RoundTrip(r)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		return "", err
	}
	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", res.Status, bytes.TrimSpace(text))
	}
	return string(text), nil
}

func (c *Client) invoke(ctx context.Context, method string, params url.Values, body []byte) (pod string, _ error) {
	var reply wrapperspb.StringValue
	err := c.grpc.Invoke(metadata.NewOutgoingContext(ctx, metadata.MD(params)), method, wrapperspb.Bytes(body), &reply)
	if err != nil {
		return "", err
	}
	return reply.GetValue(), nil
}
