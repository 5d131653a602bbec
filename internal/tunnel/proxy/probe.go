package proxy

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// AreServersDown reports whether the servers of a TCP target refuse connections in all its clusters. It stops at the first server
// whose port is open. A cluster that cannot be asked counts as up. Probes are not counted or logged.
func (t *Tunnel) AreServersDown(ctx context.Context, to Target) bool {
	ctx, cancel := context.WithTimeout(ctx, link.FailoverTimeout)
	defer cancel()
	defer context.AfterFunc(t.ended, cancel)()
	r := link.Request{Target: to, Trace: &link.Trace{Client: access.Client{Cluster: t.id.Cluster}}, Probe: true}
	clusters := t.route(to)
	return len(clusters) > 0 && !slices.ContainsFunc(clusters, func(addrs []Peer) bool {
		answer, _ := t.probeCluster(ctx, addrs, r)
		return !answer.ServerDown
	})
}

// ProbeCluster asks one cluster of a TCP target whether the port of a server is open. An error means that
// the cluster has not answered, or that clients would not try it.
func (t *Tunnel) ProbeCluster(ctx context.Context, to Target, cluster string) (link.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	defer context.AfterFunc(t.ended, cancel)()

	r := link.Request{Target: to, Trace: &link.Trace{Client: access.Client{Cluster: t.id.Cluster}}, Probe: true}
	if cluster == t.id.Cluster {
		return t.probeServers(ctx, cluster, r), nil
	}
	for _, addrs := range t.route(to) {
		if addrs[0].Cluster == cluster {
			return t.probeCluster(ctx, addrs, r)
		}
	}
	return link.Response{}, ErrUnreachable
}

// BlamesServers reports whether the refusal of a probe means that no server has accepted, as opposed to that none was tried.
func BlamesServers(refusal link.Response) bool {
	isUnexplained := refusal.Reason == "" && !refusal.Denied && !refusal.Limited
	return refusal.ServerDown || isUnexplained
}

// probeTimeout is enough for a new link, the servers' timeout and a health check.
const probeTimeout = 10 * time.Second

// Probe asks one cluster to connect to a server of a TCP target, and to run its health check if its owner has set one. It carries no
// client and no data, so it grants nothing. It is not counted, logged or held against the cluster. An error means that the cluster
// has not answered: see [link.ErrProtocol1].
func (t *Tunnel) Probe(ctx context.Context, to Target, addrs []Peer) (link.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	defer context.AfterFunc(t.ended, cancel)()
	return t.probeCluster(ctx, addrs, link.Request{Target: to, Trace: &link.Trace{Client: access.Client{Cluster: t.id.Cluster}}, Probe: true, Check: true})
}

func (t *Tunnel) probeCluster(ctx context.Context, addrs []Peer, r link.Request) (link.Response, error) {
	switch {
	case addrs[0].Plain:
		s, err := t.dialGateway(ctx, addrs, r)
		return finishProbe(ctx, s, err), nil
	case t.isDirect(addrs[0]):
		return t.probeServers(ctx, t.id.Cluster, r), nil
	case !slices.Contains(t.cfg.Protocols, ProtoShared):
		return link.Response{}, link.ErrProtocol1
	}
	return t.links.PoolOf(addrs).Probe(ctx, r)
}

// probeServers answers a cluster's probe.
func (t *Tunnel) probeServers(ctx context.Context, cluster string, r link.Request) link.Response {
	s, err := t.dialServer(ctx, cluster, r)
	if gate, ok := t.cfg.Gate.(CheckingGate); ok && err == nil && r.Check {
		s.check = gate.HealthCheck(r.Target)
	}
	return finishProbe(ctx, s, err)
}

// finishProbe returns the response for the result of a dial, and closes the connection.
func finishProbe(ctx context.Context, s *server, err error) link.Response {
	if err != nil {
		refusal := link.Response{Status: link.Refused, ServerDown: isServerDown(err), Denied: errors.As(err, new(deniedError)), Limited: errors.As(err, new(*limitError))}
		if !errors.As(err, new(dialError)) { // local addresses are not the client's business
			refusal.Reason = err.Error()
		}
		return refusal
	}
	defer s.release()
	defer s.Close() // with a reset, unless the server has been sent something
	if s.check == nil {
		return link.Response{Status: link.Accepted}
	}
	if err := s.check(ctx, s.Conn); err != nil {
		return link.Response{Status: link.Refused, Checked: true, Reason: err.Error()}
	}
	return link.Response{Status: link.Accepted, Checked: true}
}

// isServerDown reports whether a direct client's connect would have failed too. After a timeout, it would still be waiting.
func isServerDown(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH)
}
