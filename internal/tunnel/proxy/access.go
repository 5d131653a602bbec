package proxy

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// Identifier says who the clients of the local cluster are.
type Identifier interface {
	// Identify returns the client of a new connection, without its cluster. It may wait. isAlive reports whether the current owner
	// of the client's address has the connection, and is nil for UDP.
	Identify(ctx context.Context, to Target, isAlive func() bool) access.Client
	// Owns reports whether a client that was identified still has its address.
	Owns(access.Client, netip.Addr) bool
}

// Authorizer decides which clients may use a service, before the Gate names its servers. It must not wait.
type Authorizer interface {
	// Authorize returns the decision for a new connection. The client's cluster gets to read its reason. A probe has no client beyond its
	// cluster.
	Authorize(c access.Client, to Target, probe bool) access.Decision
	// Revoked returns why an open connection must be closed, or "".
	Revoked(c access.Client, to Target) string
}

// Guard keeps connections from looping back into the local cluster. It must not wait.
type Guard interface {
	// CheckAddress returns why an address must not be dialled: a remote tunnel's or gateway's, or else a local server's.
	CheckAddress(a netip.Addr, remote bool) error
	// CheckClient returns why the connections from a local address are refused.
	CheckClient(netip.Addr) error
}

// PortGuard is a Guard that also refuses single ports.
type PortGuard interface {
	// CheckPort returns why a port must not be dialled, although CheckAddress accepts its address.
	CheckPort(netip.AddrPort) error
}

// dialChecked is every dial of the tunnel, apart from those of Config.Relays. With a Guard, the address must not be a host name.
func (t *Tunnel) dialChecked(ctx context.Context, dial dialFunc, network, address string, remote bool) (net.Conn, error) {
	if t.cfg.Guard != nil {
		at, err := netip.ParseAddrPort(address)
		if err == nil {
			err = t.cfg.Guard.CheckAddress(at.Addr(), remote)
		}
		if ports, ok := t.cfg.Guard.(PortGuard); ok && err == nil {
			err = ports.CheckPort(at)
		}
		if err != nil {
			return nil, err
		}
	}
	return dial(ctx, network, address)
}

// admitClient takes a slot for a local client's connection.
func (t *Tunnel) admitClient(to Target) (release func(), _ error) {
	if t.cfg.Guard != nil {
		if err := t.cfg.Guard.CheckClient(to.Client.Addr()); err != nil {
			return nil, err
		}
	}
	return t.acquire(directionOut, t.id.Cluster, to)
}

// expired is a context for which nothing waits.
var expired = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// newTrace returns the trace of a local client's connection.
func (t *Tunnel) newTrace(ctx context.Context, c Client) *link.Trace {
	tr := &link.Trace{ID: rand.Uint64()}
	if c.Identify != nil {
		tr.Client = c.Identify(ctx)
	}
	tr.Client.Cluster = t.id.Cluster
	return tr
}

// counted also adds a connection's bytes to its trace.
type counted struct {
	prometheus.Counter
	total *atomic.Int64
}

func (c counted) Add(n float64) {
	c.Counter.Add(n)
	c.total.Add(int64(n))
}

// countersOf returns the counters for the bytes that are sent to and received from a cluster.
func (t *Tunnel) countersOf(direction string, to link.Request, cluster string) (sent, received prometheus.Counter) {
	sent, received = t.metrics.bytesOf(direction, to.Service, cluster)
	if direction == directionIn {
		return counted{sent, &to.Trace.Received}, counted{received, &to.Trace.Sent}
	}
	return counted{sent, &to.Trace.Sent}, counted{received, &to.Trace.Received}
}

// deniedError is the refusal of one client by the Authorizer.
type deniedError struct{ reason string }

func (e deniedError) Error() string { return e.reason }

// authorize returns the decision for a request, and an error unless that admits it.
func (t *Tunnel) authorize(r link.Request) (access.Decision, error) {
	if t.cfg.Authorizer == nil {
		return access.Decision{Outcome: access.Allowed}, nil
	}
	switch v := t.cfg.Authorizer.Authorize(r.Trace.Client, r.Target, r.Probe); {
	case v.Admits():
		return v, nil
	case v.Outcome == access.Denied:
		return v, deniedError{v.Reason}
	default:
		return v, errors.New(v.Reason)
	}
}

// revoke removes a connection and sets its decision. It returns a copy of its record, or nil if it has ended.
func (t *Tunnel) revoke(member *server, reason string) *record {
	t.served.mu.Lock()
	defer t.served.mu.Unlock()
	if _, open := t.served.all[member]; !open {
		return nil
	}
	delete(t.served.all, member)
	member.decision = access.Decision{Outcome: access.Closed, Reason: reason}
	return new(member.record)
}

// revoked returns why an open connection must be closed, or "". A flow has no connection to preserve, so it follows the rules in any case.
func (t *Tunnel) revoked(to link.Request) string {
	if to.UDP {
		if v := t.cfg.Authorizer.Authorize(to.Trace.Client, to.Target, false); !v.Admits() {
			return v.Reason
		}
	}
	return t.cfg.Authorizer.Revoked(to.Trace.Client, to.Target)
}

// enforceAccess closes the connections that are revoked, and the flows whose client has lost its address. A new Pod with that
// address and port would continue such a flow.
func (t *Tunnel) enforceAccess() {
	if t.cfg.Authorizer != nil {
		for _, s := range t.served.list() {
			if reason := t.revoked(s.to); reason != "" {
				if r := t.revoke(s, reason); r != nil {
					t.recordDecision(r)
					noteEnd(s.to, accesslog.Revoked)
					socket.Reset(s.Conn) // its bridge resets the client
				}
			}
		}
	}
	if t.cfg.Identifier != nil {
		for _, r := range t.flows[directionOut].list() {
			if c := r.to.Trace.Client; c.Pod != "" && !t.cfg.Identifier.Owns(c, r.to.Client.Addr()) {
				r.expire(accesslog.Revoked)
			}
		}
	}
}
