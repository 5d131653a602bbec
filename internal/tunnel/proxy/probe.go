package proxy

import (
	"context"
	"errors"
	"slices"
	"syscall"

	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// AreServersDown reports whether the servers of a TCP target refuse connections in all its clusters. It stops at the first server
// that accepts, which sees a connection without data. A cluster that cannot be asked counts as up. Probes are not counted or logged.
func (t *Tunnel) AreServersDown(ctx context.Context, to Target) bool {
	ctx, cancel := context.WithTimeout(ctx, link.FailoverTimeout)
	defer cancel()
	defer context.AfterFunc(t.ended, cancel)()
	r := link.Request{Target: to, Trace: &link.Trace{Client: access.Client{Cluster: t.id.Cluster}}, Probe: true}
	clusters := t.route(to)
	return len(clusters) > 0 && !slices.ContainsFunc(clusters, func(addrs []Peer) bool {
		return !t.probeCluster(ctx, addrs, r).ServerDown
	})
}

// probeCluster returns a cluster's response to a probe, or the zero value.
func (t *Tunnel) probeCluster(ctx context.Context, addrs []Peer, r link.Request) link.Response {
	switch {
	case addrs[0].Plain:
		return probeResult(t.dialGateway(ctx, addrs, r))
	case t.isDirect(addrs[0]):
		return t.probeServers(ctx, t.id.Cluster, r)
	case !slices.Contains(t.cfg.Protocols, ProtoShared):
		return link.Response{}
	}
	return t.links.PoolOf(addrs).Probe(ctx, r)
}

// probeServers answers a cluster's probe.
func (t *Tunnel) probeServers(ctx context.Context, cluster string, r link.Request) link.Response {
	return probeResult(t.dialServer(ctx, cluster, r))
}

func probeResult(s *server, err error) link.Response {
	if err != nil {
		return link.Response{Status: link.Refused, ServerDown: isServerDown(err)}
	}
	socket.Linger(s.Conn, -1)
	_ = s.Close()
	s.release()
	return link.Response{Status: link.Accepted}
}

// isServerDown reports whether a direct client's connect would have failed too. After a timeout, it would still be waiting.
func isServerDown(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH)
}
