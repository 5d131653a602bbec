package proxy

import (
	"context"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/serving"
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

// Upstream asks Open for a stream to one cluster. Its caller fails over, and tells the outlier detection: see BeginRequest.
type Upstream struct {
	Peers          func() []Peer
	HasAlternative bool // so Open does not wait for a cluster that is unreachable
	Pinned         bool // a rule has chosen the cluster, instead of the routing policy
}

func (u *Upstream) hasAlternative() bool { return u != nil && u.HasAlternative }

func (t *Tunnel) outliersFor(u *Upstream) *outliers {
	if u != nil {
		return nil
	}
	return &t.outliers
}

const (
	// firstByteTimeout is how long a client may take to begin its first request.
	firstByteTimeout = time.Minute
	// tlsHandshake is the first byte of TLS. Ports called grpc often have it.
	tlsHandshake = 0x16
)

// handOver gives a client's connection to Config.Requests. It returns false if it is to be forwarded, or refused, as usual.
func (t *Tunnel) handOver(conn net.Conn, to Target) bool {
	to.Client = addrOf(conn.RemoteAddr())
	release, err := t.admitClient(to)
	if err != nil {
		return false
	}
	_ = conn.SetReadDeadline(time.Now().Add(firstByteTimeout))
	stop := context.AfterFunc(t.leaving, func() { _ = conn.SetReadDeadline(time.Now().Add(time.Second)) })
	first, err := socket.Peek(conn)
	stop()
	_ = conn.SetReadDeadline(time.Time{})
	if err != nil {
		socket.Linger(conn, -1)
		_ = conn.Close()
	}
	if err != nil || first == tlsHandshake {
		release()
		return err != nil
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

// Avoids reports whether a cluster should be tried last, because it is ejected for a port or its links are down.
//
// Deprecated: Use Observe, which also says why.
func (t *Tunnel) Avoids(to Target, cluster string, peers func() []Peer) bool {
	if addrs := peers(); len(addrs) > 0 && t.isDirect(addrs[0]) {
		peers = nil
	}
	return t.Observe(to, cluster, peers) != serving.None
}

// Verdict is what a request has shown about its cluster.
type Verdict int

// The verdicts.
const (
	NoVerdict Verdict = iota
	Succeeded
	Failed
	NotConnected
)

// BeginRequest tells the outlier detection that a request tries a cluster. Call end once.
func (t *Tunnel) BeginRequest(to Target, cluster string) (end func(Verdict)) {
	noVerdict := t.outliers.attempt(to, cluster)
	return func(v Verdict) {
		switch v {
		case NoVerdict:
			noVerdict()
		case Succeeded:
			t.outliers.record(to, cluster, replied)
		case Failed:
			t.outliers.record(to, cluster, requestFailed)
		case NotConnected:
			t.outliers.record(to, cluster, connectFailed)
		}
	}
}
