package proxy

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"syscall"
	"time"
)

// Limits bound what clients and remote clusters can use. Each refusal counts in isthmus_tunnel_refused_total, with the reason
// that is named here.
type Limits struct {
	// Calls bounds the TCP connections of local clients ("connections"), and CallsPerService those to one service ("service").
	// One client address gets at most four fifths of what the others leave ("client").
	Calls, CallsPerService int
	// Links bounds the links from remote clusters, and LinksPerCluster those from one ("limit"). Links also bounds the TCP
	// connections to local servers, and ServedPerService those to one service, with the same reasons as for clients.
	Links, LinksPerCluster, ServedPerService int

	// Handshakes bounds the connections that have not authenticated yet; the oldest of the busiest address is closed
	// ("limit"). HandshakeTimeout is for TLS ("tls").
	Handshakes       int
	HandshakeTimeout time.Duration
	// Arrivals bounds the new links from one address, per second and at once ("rate").
	Arrivals, ArrivalBurst int

	// Idle ends TCP connections without a byte, and IdleUDP flows without a datagram.
	Idle, IdleUDP time.Duration

	// Buffers bounds the buffers of 64 KiB in protocol 1: three for each connection that moves much. UDP has a quarter more:
	// without one, datagrams of more than 2 KiB are lost.
	Buffers int

	// The fields below take their defaults if they are zero.

	// Flows bounds the UDP flows in each direction. Beyond it, the client with the most loses its least recently used ones.
	Flows int
	// Stalled bounds the connections whose receiver has stopped reading, each of which holds up to 1 MiB. Beyond it, the client
	// with the most has some reset.
	Stalled int
	// WindowBytes is the memory by which the receive windows of all streams together may grow.
	WindowBytes int
	// Files bounds the listeners and the sockets of clients and servers ("files"). The default is nine tenths of the process's
	// limit, which leaves room for links and for accepting a client to refuse it.
	Files int
}

// DefaultLimits suit a process with 2 GiB of memory.
func DefaultLimits() Limits {
	return Limits{
		Calls: 20000, CallsPerService: 12000,
		Links: 20000, LinksPerCluster: 12000, ServedPerService: 12000,

		Handshakes:       4096,            // 80 MiB
		HandshakeTimeout: 5 * time.Second, // a client waits for it, and then tries the next cluster
		// A handshake costs 0.3 ms: a third of a core. A whole cluster may come from one address, and with protocol 1 all
		// its connections at once after an upgrade.
		Arrivals: 1000, ArrivalBurst: 12000,

		Idle:    24 * time.Hour,    // as kube-proxy's conntrack
		IdleUDP: 120 * time.Second, // as nf_conntrack_udp_timeout_stream

		Buffers: 2048, // 128 MiB, and 32 MiB for UDP

		Flows: 8192, Stalled: 1024, WindowBytes: 256 << 20, Files: fileLimit() / 10 * 9,
	}
}

func (l Limits) withDefaults() Limits {
	d := DefaultLimits()
	if l == (Limits{}) {
		return d
	}
	l.Flows, l.Stalled, l.WindowBytes = cmp.Or(l.Flows, d.Flows), cmp.Or(l.Stalled, d.Stalled), cmp.Or(l.WindowBytes, d.WindowBytes)
	l.Files = cmp.Or(l.Files, d.Files)
	return l
}

func fileLimit() int {
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil {
		return math.MaxInt32
	}
	return int(min(l.Cur, math.MaxInt32))
}

// acquire takes a slot and a file for a connection or flow, or returns a *limitError.
func (t *Tunnel) acquire(direction string, to Target, c client) (release func(), err error) {
	pool, files := t.tcpSlots[direction], int64(1)
	if to.UDP {
		pool = t.udpSlots[direction]
	}
	if to.UDP && direction == directionOut { // clients share the listener's socket
		files = 0
	}
	if t.files.Add(files) > int64(t.cfg.Limits.Files) && files > 0 {
		t.files.Add(-files)
		return nil, errFiles
	}
	releaseSlot, err := pool.acquire(to.Service, c)
	if err != nil {
		t.files.Add(-files)
		return nil, err
	}
	return func() {
		releaseSlot()
		t.files.Add(-files)
	}, nil
}

// limitError is a refusal because of a limit.
type limitError struct {
	reason string // of isthmus_tunnel_refused_total
	text   string
}

func (e *limitError) Error() string { return e.text }

var errFiles = &limitError{refusedFiles, "the tunnel has too many open files: raise its limit (ulimit -n)"}

const (
	// A client may hold fairShare times the slots that are still free. Up to smallShare, it is not compared with them.
	fairShare, smallShare = 4, 64
)

// slots counts the connections or flows of one direction.
type slots struct {
	limit, perService int

	mu    sync.Mutex
	count map[slotKey]int // with the zero value of either field: the sum
}

type slotKey struct {
	service string
	client  client
}

// slotKeys returns the counters of a connection: all, the service's, and if there is a client, its own and its own for the service.
func slotKeys(service string, c client) []slotKey {
	keys := []slotKey{{}, {service: service}, {client: c}, {service, c}}
	if c == (client{}) {
		return keys[:2]
	}
	return keys
}

// acquire takes a slot, or returns a *limitError.
func (s *slots) acquire(service string, c client) (release func(), err error) {
	keys := slotKeys(service, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	free, freeInService := s.limit-s.count[keys[0]], s.perService-s.count[keys[1]]
	switch {
	case free <= 0:
		return nil, &limitError{refusedConnections, fmt.Sprintf("too many connections: at most %d", s.limit)}
	case freeInService <= 0:
		return nil, &limitError{refusedService, fmt.Sprintf("too many connections to this service: at most %d", s.perService)}
	case len(keys) > 2 && (s.count[keys[2]] >= max(fairShare*free, smallShare) || s.count[keys[3]] >= max(fairShare*freeInService, smallShare)):
		return nil, &limitError{refusedClient, "too many connections of this client: the rest is kept for others"}
	}
	s.add(keys, 1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.add(slotKeys(service, c), -1) // smaller than keeping them
	}, nil
}

func (s *slots) add(keys []slotKey, n int) {
	if s.count == nil {
		s.count = map[slotKey]int{}
	}
	for _, key := range keys {
		if s.count[key] += n; s.count[key] == 0 {
			delete(s.count, key)
		}
	}
}

func (s *slots) inUse() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.count[slotKey{}]
}
