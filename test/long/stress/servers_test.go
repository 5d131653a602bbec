package stress

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/simnet"
)

// behaviour is what the servers of a service do.
type behaviour int

const (
	healthy   behaviour = iota
	forbidden           // healthy, but no client is allowed
	slow                // reads and replies late
	refusing
	silent // drops SYNs
	dying  // resets in the middle of its response
)

type service struct {
	name      string
	behaviour behaviour
	clusters  []string // in the order of preference
}

var services = []service{
	{"orders", healthy, []string{east, north}},
	{"ledger", healthy, []string{east}},
	{"edge", healthy, []string{north}},
	{"secret", forbidden, []string{east, north}},
	{"slow", slow, []string{east}},
	{"refusing", refusing, []string{east, north}},
	{"silent", silent, []string{east}},
	{"silent-too", silent, []string{east}},
	{"dying", dying, []string{east, north}},
}

// healthyServices are the first ones.
const healthyServices = 3

func serviceIndex(name string) int {
	return slices.IndexFunc(services, func(s service) bool { return s.name == name })
}

func serviceNamed(name string) service { return services[serviceIndex(name)] }

func (s service) virtualIP(cluster string) string {
	return fmt.Sprintf("10.96.%d.%d:80", slices.Index(clusters, cluster), serviceIndex(s.name))
}

func (s service) serverAddr(cluster string) string {
	return fmt.Sprintf("10.2.%d.%d:80", slices.Index(clusters, cluster), serviceIndex(s.name))
}

// header is the start of each connection. The request's body follows, and then the client's end. The server sends its cluster's
// index, and after the client's end the response's body.
type header struct {
	ID, Service       uint32
	Request, Response uint32 // lengths
	FromSouth         bool
}

// noise is the source of all bodies. Its length is odd, so that a lost or repeated buffer shows.
var noise = func() []byte {
	b := make([]byte, 100_003)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// body returns a part of a connection's body, from an offset.
func body(id uint32, offset, limit int) []byte {
	rest := noise[(int(id)*7919+offset)%len(noise):]
	return rest[:min(len(rest), limit)]
}

func writeBody(c io.Writer, id uint32, length int) error {
	for sent := 0; sent < length; {
		n, err := c.Write(body(id, sent, length-sent))
		if sent += n; err != nil {
			return err
		}
	}
	return nil
}

// readBody reads to the end, and checks each byte. It returns nil for a regular end.
func (w *world) readBody(c io.Reader, id uint32, length int) error {
	b := make([]byte, min(length+1, 32<<10))
	for got := 0; ; {
		n, err := c.Read(b)
		for rest := b[:n]; len(rest) > 0; {
			want := body(id, got, len(rest))
			if !bytes.HasPrefix(rest, want) || got+len(want) > length {
				w.violated("integrity", "connection %d has wrong bytes after %d", id, got)
				return errors.New("wrong bytes")
			}
			rest, got = rest[len(want):], got+len(want)
		}
		switch {
		case errors.Is(err, io.EOF) && got < length:
			w.violated("integrity", "connection %d ended cleanly after %d of %d bytes", id, got, length)
			return io.ErrUnexpectedEOF
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
	}
}

func (w *world) startServers() {
	for _, s := range services {
		for _, cluster := range s.clusters {
			site := cluster
			switch s.behaviour {
			case refusing:
				continue
			case silent:
				site = "behind a NetworkPolicy"
				w.net.Change(cluster, site, func(p *simnet.Path) { p.Cut = true })
			default:
			}
			for address, serve := range map[string]func(*simnet.Conn, service, string){s.serverAddr(cluster): w.serve, atHTTPPort(s.serverAddr(cluster)): w.serveHTTP} {
				l := w.newHost(site).Listen(address)
				w.closers = append(w.closers, l.Close)
				w.running.Go(func() {
					for c, err := l.Accept(); err == nil; c, err = l.Accept() {
						w.running.Go(func() { serve(c.(*simnet.Conn), s, cluster) })
					}
				})
			}
		}
	}
}

func (w *world) serve(c *simnet.Conn, s service, cluster string) {
	defer c.Close()
	_ = c.SetLinger(0)
	if s.behaviour == forbidden {
		w.violated("access", "a denied client has reached %s in %s", s.name, cluster)
	}
	var h header
	if binary.Read(c, binary.BigEndian, &h) != nil {
		return
	}
	w.delivered(h, s)
	if _, err := c.Write([]byte{byte(slices.Index(clusters, cluster))}); err != nil {
		return
	}
	if s.behaviour == slow {
		w.pause(20 * time.Second)
	}
	switch {
	case w.readBody(c, h.ID, int(h.Request)) != nil:
	case s.behaviour == dying:
		_ = writeBody(c, h.ID, int(h.Response)/2)
	case writeBody(c, h.ID, int(h.Response)) == nil:
		_ = c.SetLinger(-1)
	}
}

// pause sleeps, and reports false if the faults have ended first.
func (w *world) pause(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-w.ended.Done():
		return false
	}
}

// datagram is one of a client, or to it.
type datagram struct {
	client net.Addr
	data   []byte
}

// udpSocket is a queue of datagrams. It has the parts of net.Conn and net.PacketConn that a tunnel uses.
type udpSocket struct {
	net.Conn
	in, out chan datagram
	closed  chan struct{}
	once    sync.Once
}

// newUDPServer returns a socket that is connected to an echo server.
func newUDPServer() *udpSocket {
	echo := make(chan datagram, 16)
	return &udpSocket{in: echo, out: echo, closed: make(chan struct{})}
}

func (s *udpSocket) ReadFrom(b []byte) (int, net.Addr, error) {
	select {
	case d := <-s.in:
		return copy(b, d.data), d.client, nil
	case <-s.closed:
		return 0, nil, net.ErrClosed
	}
}

func (s *udpSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	select {
	case s.out <- datagram{to, bytes.Clone(b)}:
		return len(b), nil
	default:
		return 0, os.ErrDeadlineExceeded
	}
}

func (s *udpSocket) Read(b []byte) (int, error) {
	n, _, err := s.ReadFrom(b)
	return n, err
}

func (s *udpSocket) Write(b []byte) (int, error)      { return s.WriteTo(b, nil) }
func (s *udpSocket) SetWriteDeadline(time.Time) error { return nil }

func (s *udpSocket) Close() error {
	s.once.Do(func() { close(s.closed) })
	return nil
}
