package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/pires/go-proxyproto"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

const (
	// serverTimeout is how long the servers of a cluster get to accept a connection, unless it is the client's last resort.
	serverTimeout = 3 * time.Second
	// serverStagger is when the next endpoint is tried beside one that has not answered. It is TCP's first retransmission: a
	// second connection at each small delay would look like a port scan to some servers.
	serverStagger = time.Second
	// maxServers bounds the endpoints that one connection tries.
	maxServers = 8
)

// server is an open connection to a server or a plaintext gateway.
type server struct {
	net.Conn
	release   func()      // its slot
	isCurrent func() bool // reports whether a flow may still go there; nil for TCP and for a gateway
	check     HealthCheck // of a probe; it may be nil
	audited   bool        // only audit mode has admitted its client
	// addr is set if the request has named a server. Other requests are not told local addresses.
	addr   netip.AddrPort
	record // empty for a gateway and a probe. The lock of Tunnel.served guards its decision
}

// acceptance is what the client's cluster is told.
func (s *server) acceptance() link.Response {
	return link.Response{Status: link.Accepted, Denied: s.audited, Server: s.addr}
}

// dialError is an error about reaching a server, as opposed to a refusal by the Gate.
type dialError struct{ error }

func (e dialError) Unwrap() error { return e.error }

// WatchingGate is a Gate that learns when a remote cluster has reached none of the servers that it has named.
type WatchingGate interface {
	// NoteUnreached must not wait. isProbe is false for a client. Probes may go on long after the last one.
	NoteUnreached(cluster string, to Target, isProbe bool)
}

// noteUnreached tells the Gate if an error is one of the servers.
func (t *Tunnel) noteUnreached(cluster string, r link.Request, err error) {
	gate, isWatching := t.cfg.Gate.(WatchingGate)
	if isWatching && cluster != t.id.Cluster && errors.As(err, new(dialError)) {
		gate.NoteUnreached(cluster, r.Target, r.Probe)
	}
}

// servers asks the Gate.
func (t *Tunnel) servers(cluster string, to Target) ([]Server, error) {
	if g, ok := t.cfg.Gate.(FailoverGate); ok {
		return g.Servers(cluster, to)
	}
	s, err := t.cfg.Gate.Accept(cluster, to)
	return []Server{s}, err
}

// dialServer connects a cluster's request to a local server, if its client may use it.
func (t *Tunnel) dialServer(ctx context.Context, cluster string, r link.Request) (*server, error) {
	if r.Trace.Client.Cluster == "" { // a remote client's cluster is the one that its link has authenticated
		r.Trace.Client.Cluster = cluster
	}
	var s *server
	decision, err := t.authorize(r)
	rec := record{direction: directionIn, serverCluster: t.id.Cluster, to: r, began: time.Now(), decision: decision}
	if err == nil {
		s, err = t.connectServer(ctx, cluster, r)
	}
	if err != nil {
		t.noteUnreached(cluster, r, err)
	}
	if r.Probe {
		return s, err
	}
	t.recordDecision(&rec)
	if err != nil {
		if decision.Admits() {
			rec.decision = access.Decision{Outcome: access.Failed, Reason: err.Error()}
		}
		t.recordEnd(&rec)
		return nil, err
	}
	s.record, s.audited = rec, decision.Outcome == access.Audited
	t.served.add(s)
	releaseSlot := s.release
	s.release = func() {
		t.served.remove(s)
		t.recordEnd(&s.record)
		releaseSlot()
	}
	return s, nil
}

// connectServer connects to one of the servers that the Gate names.
func (t *Tunnel) connectServer(ctx context.Context, cluster string, r link.Request) (*server, error) {
	all, err := t.servers(cluster, r.Target)
	if err != nil {
		return nil, err
	}
	if all[0].Overrides {
		r.Server = netip.AddrPort{}
	}
	if i := slices.IndexFunc(all, func(s Server) bool { return s.Addr == r.Server }); i > 0 {
		all = slices.Clone(all)
		all[0], all[i] = all[i], all[0] // the others keep their turn
	}
	release, err := t.acquire(directionIn, cluster, r.Target)
	if err != nil {
		return nil, err
	}
	s, err := t.raceServers(ctx, min(len(all), maxServers), r, false, func(i int, s *server) string {
		if r.UDP {
			s.isCurrent = func() bool {
				now, err := t.servers(cluster, r.Target)
				return err == nil && slices.ContainsFunc(now, func(s Server) bool { return s.Addr == all[i].Addr })
			}
		}
		if r.Server.IsValid() {
			s.addr = all[i].Addr
		}
		return all[i].Addr.String()
	})
	if err != nil {
		release()
		return nil, err
	}
	s.release = release
	socket.Prepare(s.Conn)
	if all[0].WantsClient && !r.UDP {
		if err := writeProxyHeader(s, r, all[0].NoTLVs); err != nil {
			socket.Reset(s.Conn)
			release()
			return nil, dialError{err}
		}
		if r.Probe { // the server has seen the header, and would log a reset
			socket.Linger(s.Conn, -1)
		}
	}
	return s, nil
}

// The TLVs for the client's identity, in the PROXY protocol's range for applications. Clouds use 0xE0, 0xEA and 0xEE.
const (
	tlvCluster proxyproto.PP2Type = 0xE1 + iota
	tlvNamespace
	tlvServiceAccount
	tlvPod
)

// writeProxyHeader sends a server the address and the identity of its client.
func writeProxyHeader(server net.Conn, to link.Request, noTLVs bool) error {
	header, c := proxyproto.HeaderProxyFromAddrs(2, net.TCPAddrFromAddrPort(to.Client), server.RemoteAddr()), to.Trace.Client
	err := header.SetTLVs(slices.DeleteFunc([]proxyproto.TLV{
		{Type: proxyproto.PP2_TYPE_UNIQUE_ID, Value: fmt.Appendf(nil, "%016x", to.Trace.ID)},
		{Type: tlvCluster, Value: []byte(c.Cluster)},
		{Type: tlvNamespace, Value: []byte(c.Namespace)},
		{Type: tlvServiceAccount, Value: []byte(c.ServiceAccount)},
		{Type: tlvPod, Value: []byte(c.Pod)},
	}, func(tlv proxyproto.TLV) bool { return noTLVs || len(tlv.Value) == 0 }))
	if err == nil {
		_, err = header.WriteTo(server)
	}
	return err
}

// dialGateway connects to a plaintext gateway of a remote cluster.
func (t *Tunnel) dialGateway(ctx context.Context, addrs []Peer, r link.Request) (*server, error) {
	s, err := t.raceServers(ctx, len(addrs), r, true, func(i int, _ *server) string { return addrs[i].Addr })
	if err == nil {
		s.release = func() {}
		socket.Linger(s.Conn, 0)
	}
	return s, err
}

// raceServers tries n addresses. address returns each, and may fill in the server.
func (t *Tunnel) raceServers(ctx context.Context, n int, r link.Request, remote bool, address func(int, *server) string) (*server, error) {
	timeout, network := serverTimeout, "tcp"
	if r.LastResort {
		timeout = link.ConnectTimeout
	}
	if r.UDP {
		network = "udp"
	}
	if r.Probe {
		ctx = context.WithValue(ctx, forProbe{}, true)
	}
	ctx, cancel := dial.WithTimeout(ctx, timeout)
	defer cancel()
	s, err := dial.Race(ctx, n, serverStagger, func(ctx context.Context, i int) (s *server, err error) {
		s = &server{}
		s.Conn, err = t.dialChecked(ctx, t.cfg.Dial, network, address(i, s), remote)
		return s, err
	})
	switch {
	case isOutOfFiles(err):
		return nil, errFiles
	case isOutOfPorts(err):
		return nil, &limitError{refusedPorts, "the tunnel has no free port for this server: add tunnel replicas"}
	case errors.Is(err, context.Canceled) && errors.Is(context.Cause(ctx), context.DeadlineExceeded):
		return nil, dialError{asTimeout(err)}
	case err != nil:
		return nil, dialError{err}
	}
	socket.Watch(s.Conn)
	return s, nil
}

// asTimeout turns the error of a cancelled dial into that of one that has timed out. It keeps the address, for the logs.
func asTimeout(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return &net.OpError{Op: op.Op, Net: op.Net, Addr: op.Addr, Err: os.ErrDeadlineExceeded}
	}
	return os.ErrDeadlineExceeded
}

// refuseRequest counts and logs why a request got no server, and returns what its cluster is told.
func (t *Tunnel) refuseRequest(direction, cluster string, to Target, err error) link.Response {
	result, reason := resultRefused, err.Error()
	switch {
	case t.countLimit(err):
		result = resultLimit
	case errors.Is(err, context.Canceled):
		t.metrics.calls.WithLabelValues(direction, to.Service, cluster, resultReset).Inc()
		if t.ended.Err() != nil {
			return link.Response{Status: link.Refused, Reason: "the tunnel has stopped"}
		}
		return link.Response{Status: link.Refused, Reason: "the client left or timed out before a server accepted"}
	case errors.As(err, new(dialError)):
		result, reason = resultUnreachable, "its server does not answer" // local addresses are not the client's business
	}
	service, denied := "", errors.As(err, new(deniedError)) // the name may be invented, unless the service has rules
	if denied {
		service = to.Service
	}
	t.metrics.calls.WithLabelValues(direction, service, cluster, result).Inc()
	t.log.Warn("connection refused", "cluster", cluster, "target", to.String(), "error", link.WithoutPorts(err))
	return link.Response{Status: link.Refused, Reason: reason, ServerDown: isServerDown(err), Denied: denied, Limited: result == resultLimit}
}

// countLimit counts an error if it is about a limit.
func (t *Tunnel) countLimit(err error) bool {
	var limit *limitError
	if errors.As(err, &limit) {
		t.metrics.refused.WithLabelValues(limit.reason).Inc()
	}
	return limit != nil
}
