package proxy

import (
	"cmp"
	"errors"
	"math"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/tunnel/account"
)

// This file has the limits of a Tunnel. Most are enforced by an account.Account, which gives each cluster, service and client
// a share, so that none of them can take everything. A connection holds a slot of that account while it is open.

// Limits bound what clients and remote clusters can use. Each refusal counts in isthmus_tunnel_refused_total. The quoted words
// below are the reasons under which it counts.
//
// The zero Limits stands for DefaultLimits. In any other Limits, only Flows and the fields after it have defaults.
type Limits struct {
	// Calls bounds the TCP connections of local clients ("connections"), and CallsPerService those to one service ("service").
	Calls, CallsPerService int
	// Links is the bound for two things, which are counted separately:
	//
	//   - The TLS connections from remote tunnels. LinksPerCluster bounds those from one cluster (both "limit").
	//   - The TCP connections to local servers ("connections"). ServedPerService bounds those to one service ("service").
	//
	// Of the TCP connections under Calls or Links, one client address gets at most four fifths of what the other clients leave,
	// and one remote cluster nine tenths of what the other clusters leave (both "client").
	Links, LinksPerCluster, ServedPerService int

	// Handshakes bounds the connections that have not authenticated yet. Beyond it, the oldest one from the busiest address is
	// closed ("limit"). HandshakeTimeout bounds the TLS handshake ("tls").
	Handshakes       int
	HandshakeTimeout time.Duration
	// Arrivals bounds the new links per second from one address, and ArrivalBurst those in one burst ("rate").
	Arrivals, ArrivalBurst int

	// Idle is how long a TCP connection may carry no byte, and IdleUDP how long a UDP flow may carry no datagram.
	Idle, IdleUDP time.Duration

	// The fields below take their defaults if they are zero.

	// Flows bounds the UDP flows in each direction. Beyond it, the client with the most loses its least recently used ones.
	Flows int
	// Stalled bounds the connections whose receiver has stopped reading, each of which holds its receive window. Beyond it,
	// some connections of the client with the most are reset.
	Stalled int
	// WindowBytes is the memory by which the receive windows of all streams together may grow.
	WindowBytes int
	// Memory bounds the bytes that wait for a receiver or a link. Beyond it, datagrams are dropped, and the client, service or
	// cluster that holds the most has connections reset.
	Memory int
	// Files bounds the listeners and the sockets of clients and servers ("files"). The default is nine tenths of the process's
	// limit, which leaves room for links and for accepting a client to refuse it.
	Files int
}

// DefaultLimits suit a process with 2 GiB of memory.
func DefaultLimits() Limits {
	return Limits{
		Calls: 20000, CallsPerService: 12000,
		Links: 20000, ServedPerService: 12000,
		LinksPerCluster: 512, // for 32 tunnel Pods, each with 8 usable links and 8 that drain

		Handshakes:       4096,             // 80 MiB
		HandshakeTimeout: 15 * time.Second, // up to two round trips over two satellite links
		// A client without a certificate costs about 1 ms with P-384, so 1,000 a second take a core. The burst is large because a
		// load balancer may give all clusters one address, and their links arrive at once after a restart.
		Arrivals: 1000, ArrivalBurst: 12000,

		Idle:    24 * time.Hour,    // as kube-proxy's conntrack
		IdleUDP: 120 * time.Second, // as nf_conntrack_udp_timeout_stream

		Flows:       8192,
		Stalled:     1024,
		WindowBytes: 256 << 20,
		Memory:      768 << 20,
		Files:       fileLimit() / 10 * 9,
	}
}

func (l Limits) withDefaults() Limits {
	defaults := DefaultLimits()
	if l == (Limits{}) {
		return defaults
	}

	l.Flows = cmp.Or(l.Flows, defaults.Flows)
	l.Stalled = cmp.Or(l.Stalled, defaults.Stalled)
	l.WindowBytes = cmp.Or(l.WindowBytes, defaults.WindowBytes)
	l.Memory = cmp.Or(l.Memory, defaults.Memory)
	l.Files = cmp.Or(l.Files, defaults.Files)
	return l
}

// fileLimit returns how many files the process may open, or math.MaxInt32 if that is unknown.
func fileLimit() int {
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil {
		return math.MaxInt32
	}
	return int(min(l.Cur, math.MaxInt32))
}

// datagramDivisor reserves a sixteenth of Limits.Memory for datagrams.
const datagramDivisor = 16

func (t *Tunnel) newAccount() *account.Account {
	l := t.cfg.Limits
	datagramMemory := l.Memory / datagramDivisor
	cfg := account.Config{Memory: l.Memory - datagramMemory, OnEvict: t.reportMemoryEviction}

	cfg.Limits[account.ConnectionsOut] = account.Limit{Total: l.Calls, PerService: l.CallsPerService}
	cfg.Limits[account.ConnectionsIn] = account.Limit{Total: l.Links, PerService: l.ServedPerService}
	cfg.Limits[account.Requests].Total = (l.Calls + 1) / 2 // each takes several times the memory of a connection
	cfg.Limits[account.Files].Total = l.Files
	cfg.Limits[account.Windows].Total = l.WindowBytes
	cfg.Limits[account.Datagrams].Total = datagramMemory

	// Eviction enforces l.Flows. The account also counts the flows that are being opened or evicted, so it allows twice as many.
	flows := account.Limit{Total: 2 * l.Flows, PerService: 2 * l.Flows}
	cfg.Limits[account.FlowsOut], cfg.Limits[account.FlowsIn] = flows, flows
	return account.New(cfg)
}

func (t *Tunnel) reportMemoryEviction(largest account.Owner, connections int) {
	t.metrics.evicted.WithLabelValues("memory").Add(float64(connections))
	t.log.Warn("connections reset: their receivers are too slow for the tunnel's memory",
		"cluster", largest.Cluster, "service", largest.Service, "client", largest.Client)
}

// ownerOf returns who is charged for a connection from a cluster. The account knows the local cluster as "".
func (t *Tunnel) ownerOf(cluster string, to Target) account.Owner {
	if cluster == t.id.Cluster {
		cluster = ""
	}
	return account.Owner{Cluster: cluster, Service: to.Service, Client: to.Client.Addr()}
}

// acquire takes a slot and a file descriptor for a connection or flow from a cluster, or returns a *limitError.
func (t *Tunnel) acquire(direction, cluster string, to Target) (release func(), err error) {
	slot, files := account.ConnectionsOut, 1
	switch {
	case to.UDP && direction == directionOut: // clients share the listener's socket
		slot, files = account.FlowsOut, 0
	case to.UDP:
		slot = account.FlowsIn
	case direction == directionIn:
		slot = account.ConnectionsIn
	}

	owner := t.ownerOf(cluster, to)
	if scope := t.account.Take(slot, owner, 1); scope != account.Granted {
		return nil, limitErrors[scope]
	}
	if files > 0 && t.account.Take(account.Files, owner, files) != account.Granted {
		t.account.Return(slot, owner, 1)
		return nil, errFiles
	}

	return func() {
		t.account.Return(slot, owner, 1)
		t.account.Return(account.Files, owner, files)
	}, nil
}

// chargeListener charges a listener's file descriptor until release is called.
func (t *Tunnel) chargeListener() (release func()) {
	t.account.Force(account.Files, account.Owner{}, 1)
	return func() {
		t.account.Return(account.Files, account.Owner{}, 1)
	}
}

type limitError struct {
	reason string // the label of isthmus_tunnel_refused_total
	text   string
}

func (e *limitError) Error() string { return e.text }

// countIfLimit reports whether an error is a *limitError, and counts it if so.
func (t *Tunnel) countIfLimit(err error) bool {
	limit, isLimit := errors.AsType[*limitError](err)
	if isLimit {
		t.metrics.refused.WithLabelValues(limit.reason).Inc()
	}
	return isLimit
}

var errFiles = &limitError{refusedFiles, "the tunnel has too many open files: raise its limit (ulimit -n)"}

// limitErrors has the error for each share of the account that can be used up.
var limitErrors = map[account.Scope]*limitError{
	account.Process: {refusedConnections, "too many connections: raise the tunnel's limit, or add replicas"},
	account.Service: {refusedService, "too many connections to this service: raise the tunnel's limit, or add replicas"},
	account.Cluster: {refusedClient, "too many connections of this cluster: the rest is kept for others"},
	account.Client:  {refusedClient, "too many connections of this client: the rest is kept for others"},
}
