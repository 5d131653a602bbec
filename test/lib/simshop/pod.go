package simshop

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/isthmus-dns/isthmus/test/lib/simnet"
)

// Server has the settings of a Pod's servers. Zero values take the defaults of net/http and grpc-go.
type Server struct {
	MaxStreams  int
	IdleTimeout time.Duration
	// Keepalive is how often the gRPC server pings a silent client. MinPingInterval is how often it permits pings.
	Keepalive, MinPingInterval time.Duration
	// ServeHTTP replaces the HTTP server.
	ServeHTTP func(net.Listener)
}

// Fault is what a Pod does with new requests.
type Fault int32

// The faults. Neither changes the Pod's readiness.
const (
	Healthy Fault = iota
	// Errors are 503 or INTERNAL. Requests to PollPath still succeed.
	Errors
	// Hangs until the client gives up.
	Hangs
)

// PollPath is that of long polls.
const PollPath = "/shop/poll"

// window is the servers' flow control window.
const window = 64 << 10

// Pod serves HTTP/1, HTTP/2 and gRPC. It replies with its name.
type Pod struct {
	Name, Cluster string

	shop     *Shop
	host     *simnet.Host
	addr     netip.Addr
	http     *http.Server
	grpc     *grpc.Server
	fault    atomic.Int32
	inFlight atomic.Int32

	// The shop's lock guards these.
	condition Condition
	busyUntil time.Time
}

// AddPod starts a ready Pod. West learns of it after GossipDelay.
func (s *Shop) AddPod(cluster string, settings Server) *Pod {
	p := &Pod{Cluster: cluster, shop: s}
	p.host, p.addr = s.newHost(cluster)
	p.Name = fmt.Sprintf("%s-%s", cluster, p.addr)
	p.http = &http.Server{
		Handler: http.HandlerFunc(p.serveHTTP), Protocols: &http.Protocols{}, IdleTimeout: settings.IdleTimeout,
		HTTP2:    &http.HTTP2Config{MaxConcurrentStreams: settings.MaxStreams, MaxReceiveBufferPerConnection: window},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
	}
	p.http.Protocols.SetHTTP1(true)
	p.http.Protocols.SetUnencryptedHTTP2(true)
	p.grpc = grpc.NewServer(
		grpc.UnknownServiceHandler(p.serveGRPC), grpc.MaxConcurrentStreams(uint32(settings.MaxStreams)), grpc.StaticConnWindowSize(window),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: settings.IdleTimeout, Time: settings.Keepalive}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: settings.MinPingInterval}),
	)
	serveHTTP := settings.ServeHTTP
	if serveHTTP == nil {
		serveHTTP = func(l net.Listener) { _ = p.http.Serve(l) } // it ends with its listener
	}
	forHTTP, forGRPC := p.host.Listen(netip.AddrPortFrom(p.addr, httpPort).String()), p.host.Listen(netip.AddrPortFrom(p.addr, grpcPort).String())
	s.running.Go(func() { serveHTTP(forHTTP) })
	s.running.Go(func() { _ = p.grpc.Serve(forGRPC) })
	s.running.Go(func() {
		<-s.ctx.Done()
		p.Kill()
	})
	s.setReady(p, true)
	return p
}

// SetFault applies to the requests that arrive from now on.
func (p *Pod) SetFault(f Fault) { p.fault.Store(int32(f)) }

// Freeze stops the process, as SIGSTOP does.
func (p *Pod) Freeze() { p.host.Freeze(true) }

// DropConnections makes attempts to connect to the Pod time out.
func (p *Pod) DropConnections() { p.shop.dropped.Store(p.addr, true) }

// Leave removes the Pod from the endpoints. It keeps serving.
func (p *Pod) Leave() { p.shop.setReady(p, false) }

// InFlight returns how many requests the Pod is processing.
func (p *Pod) InFlight() int { return int(p.inFlight.Load()) }

// Shutdown stops the servers after their last request.
func (p *Pod) Shutdown() {
	var stopped sync.WaitGroup
	stopped.Go(func() { _ = p.http.Shutdown(p.shop.ctx) }) // fails at the end of the test
	stopped.Go(p.grpc.GracefulStop)
	stopped.Wait()
}

// Kill ends the process at once.
func (p *Pod) Kill() {
	p.host.Kill()
	p.grpc.Stop()
}

// process acts on the parameters that Client.Do sends, and returns an HTTP status.
func (p *Pod) process(ctx context.Context, path string, params url.Values) int {
	p.inFlight.Add(1)
	defer p.inFlight.Add(-1)
	id, _ := strconv.ParseUint(params.Get("id"), 10, 64)
	wait, _ := time.ParseDuration(params.Get("wait"))
	wanted, _ := strconv.Atoi(params.Get("status"))
	p.shop.mu.Lock()
	p.shop.deliveries[id]++
	p.shop.mu.Unlock()
	switch fault := Fault(p.fault.Load()); {
	case fault == Hangs:
		wait = 24 * time.Hour
	case fault == Errors && path != PollPath:
		return http.StatusServiceUnavailable
	}
	if got := p.work(ctx, path, wait); got != http.StatusOK {
		return got
	}
	return cmp.Or(wanted, http.StatusOK)
}

func (p *Pod) serveHTTP(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return
	}
	result := p.process(r.Context(), r.URL.Path, r.URL.Query())
	if result != CutBody && result != StalledBody {
		w.WriteHeader(result)
		_, _ = io.WriteString(w, p.Name) // the client may have gone
		return
	}

	w.Header().Set("Content-Length", "1000")
	_, _ = io.WriteString(w, p.Name) // the same
	w.(http.Flusher).Flush()
	if result == StalledBody {
		<-r.Context().Done()
	}
	panic(http.ErrAbortHandler)
}

func (p *Pod) serveGRPC(_ any, stream grpc.ServerStream) error {
	if err := stream.RecvMsg(&wrapperspb.BytesValue{}); err != nil {
		return err
	}
	path, _ := grpc.MethodFromServerStream(stream)
	params, _ := metadata.FromIncomingContext(stream.Context())
	switch p.process(stream.Context(), path, url.Values(params)) {
	case http.StatusOK:
		return stream.SendMsg(wrapperspb.String(p.Name))
	case http.StatusGatewayTimeout:
		return status.Error(codes.DeadlineExceeded, p.Name)
	case http.StatusUnauthorized:
		return status.Error(codes.Unauthenticated, p.Name)
	case http.StatusNotFound:
		return status.Error(codes.NotFound, p.Name)
	case CutBody, StalledBody:
		return cmp.Or(stream.SendMsg(wrapperspb.String(p.Name)), status.Error(codes.Internal, p.Name))
	default:
		return status.Error(codes.Internal, p.Name)
	}
}
