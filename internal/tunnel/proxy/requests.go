package proxy

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/account"
	"github.com/isthmus-dns/isthmus/internal/tunnel/socket"
)

// This file is the Tunnel's interface to per-request routing.

// Requests takes over the connections whose HTTP requests are routed one by one.
type Requests interface {
	// Wants reports whether a port has opted in. It must not wait.
	Wants(Target) bool
	// Serve takes an admitted connection, and calls done when it is closed.
	Serve(conn net.Conn, to Target, client access.Client, done func())
}

// RequestRules is an optional interface of Requests. Without it, every port counts as having rules.
type RequestRules interface {
	// HasRules reports whether rules apply to a port's requests. It must not wait.
	HasRules(Target) bool
}

// Upstream asks Open for a stream to one cluster. Its caller fails over, and tells the outlier detection: see BeginAttempt.
type Upstream struct {
	Peers func() []Peer
	// Server is tried first, unless it is zero. See Stream.Server.
	Server netip.AddrPort
	// HasAlternative says that the client does not fail with this stream.
	HasAlternative bool
	// IsPatient gives a silent link or server as long as a client would wait.
	IsPatient bool
	// Pinned says that a rule has chosen the cluster, instead of the routing policy.
	Pinned bool
}

func (u *Upstream) hasAlternative() bool { return u != nil && u.HasAlternative }

// firstLineTimeout is how long a client may take to begin its first request. It is disconnected then: forwarding it would let an
// idle HTTP connection escape its routing.
const firstLineTimeout = time.Minute

// handOver gives a client's connection to Config.Requests. It returns false if it is to be forwarded, or refused, as usual.
func (t *Tunnel) handOver(conn net.Conn, to Target) bool {
	to.Client = addrOf(conn.RemoteAddr())
	release, err := t.admitClient(to)
	if err != nil {
		return false
	}

	first, err := t.peekFirstLine(conn)
	if err != nil {
		socket.Linger(conn, -1)
		_ = conn.Close()
		release()
		return true
	}
	if !t.isForRequests(to, first) {
		release()
		return false
	}

	var client access.Client
	if t.cfg.Identifier != nil {
		client = t.cfg.Identifier.Identify(t.ended, to, func() bool { return socket.AnswersKeepalive(conn) })
	}
	t.active.Add(1)
	t.handedOver.Add(1)
	t.cfg.Requests.Serve(conn, to, client, func() {
		release()
		t.handedOver.Add(-1)
		t.active.Add(-1)
	})
	return true
}

// peekFirstLine waits until a client's bytes show whether it speaks HTTP.
func (t *Tunnel) peekFirstLine(conn net.Conn) ([]byte, error) {
	_ = conn.SetReadDeadline(time.Now().Add(firstLineTimeout))
	defer func() { _ = conn.SetReadDeadline(time.Time{}) }()
	stop := context.AfterFunc(t.leaving, func() { _ = conn.SetReadDeadline(time.Now().Add(time.Second)) })
	defer stop()

	return socket.Peek(conn, maxSniffed, func(first []byte) bool { return sniff(first) != protocolUnknown })
}

// isForRequests reports whether a connection is routed per request, by its first bytes. A port's name does not prove its protocol.
func (t *Tunnel) isForRequests(to Target, first []byte) bool {
	if first == nil { // it is no socket, and cannot be peeked at
		return true
	}
	protocol := sniff(first)
	if protocol == protocolHTTP || protocol == protocolTLS {
		return protocol == protocolHTTP
	}

	// A server may accept more than net/http does, so a client could escape the rules with an odd first request.
	rules, ok := t.cfg.Requests.(RequestRules)
	return !ok || rules.HasRules(to)
}

// awaitLastRequests keeps the links usable after Leaving, until Config.Requests has told its clients to reconnect.
func (t *Tunnel) awaitLastRequests() {
	for end := time.Now().Add(t.cfg.Handover / 5); t.handedOver.Load() > 0 && time.Now().Before(end); {
		time.Sleep(100 * time.Millisecond)
	}
}

// Leaving is closed when the tunnel accepts no more connections.
func (t *Tunnel) Leaving() <-chan struct{} { return t.leaving.Done() }

// Account returns the account that all connections are charged to.
func (t *Tunnel) Account() *account.Account { return t.account }

// IsDisconnected reports whether the links to a cluster have failed lately.
func (t *Tunnel) IsDisconnected(cluster string) bool {
	return t.links.IsDown(cluster) || t.v1.HasFailed(cluster)
}
