package proxy

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/internal/access"
)

// AreServersDown reports whether the servers of a TCP target refuse connections in all its clusters. It stops at the first server
// that accepts, which sees a connection without data. A cluster that cannot be asked counts as up. Probes are not counted or logged.
func (t *Tunnel) AreServersDown(ctx context.Context, to Target) bool {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	defer context.AfterFunc(t.ended, cancel)()
	to.trace = &trace{client: access.Client{Cluster: t.id.Cluster}}
	clusters := t.route(to)
	return len(clusters) > 0 && !slices.ContainsFunc(clusters, func(addrs []Peer) bool {
		return !t.probe(ctx, addrs, request{Target: to, probe: true}).serverDown
	})
}

// probe returns a cluster's response to a probe, or the zero value.
func (t *Tunnel) probe(ctx context.Context, addrs []Peer, r request) response {
	switch {
	case addrs[0].Plain:
		return probeResult(t.dialGateway(ctx, addrs, r))
	case t.isDirect(addrs[0]):
		return t.probeServers(ctx, t.id.Cluster, r)
	case !slices.Contains(t.cfg.Protocols, ProtoShared):
		return response{}
	}
	p := t.poolOf(addrs)
	l, err := p.acquire(ctx, time.Now())
	if err != nil {
		return response{}
	}
	defer p.release(l)
	stream, err := l.open(ctx)
	if err != nil {
		return response{}
	}
	remote := streamSide{stream}
	defer remote.abort()
	_, _ = stream.Write(r.frame()) // the read meets the same error
	answer, _ := l.awaitResponse(ctx, remote, false)
	return answer
}

// probeServers answers a cluster's probe.
func (t *Tunnel) probeServers(ctx context.Context, cluster string, r request) response {
	return probeResult(t.dialServer(ctx, cluster, r))
}

func probeResult(s *server, err error) response {
	if err != nil {
		return response{status: refused, serverDown: isServerDown(err)}
	}
	linger(s.Conn, -1)
	_ = s.Close()
	s.release()
	return response{status: accepted}
}

// isServerDown reports whether a direct client's connect would have failed too. After a timeout, it would still be waiting.
func isServerDown(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH)
}
