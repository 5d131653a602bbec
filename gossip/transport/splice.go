package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/limit"
)

// The watchers of a cluster may share a load balancer, which routes a connection to any of them. So each connection
// names its target in the SNI or, without TLS, in the hello. Any other watcher forwards it:
//
//	w0.west ──"for w0.east"──▶ load balancer ──▶ w1.east ──"isp1", then all bytes──▶ w0.east
//
//  1. w1.east reads the opening, which is what w0.west says before it has an answer.
//  2. It looks up where w0.east is (siblings.go), connects to it and sends the opening.
//  3. It copies both ways. The TLS handshake is between w0.west and w0.east, so w1.east
//     can't read what it copies.
//
// If w0.east is unreachable, w1.east keeps the connection. It refuses gossip with the reason, and serves gRPC, which
// any watcher can do.

const (
	// forwardedPrefix precedes the preamble of a forwarded connection, and prevents loops. It is not a secret: a client
	// that sends it only disables forwarding. No TLS record, hello or HTTP/2 preface starts with it.
	forwardedPrefix = "isp1"

	// maxPreamble is a TLS record (RFC 8446 section 5.1) with its header. The ClientHello of
	// our own clients takes a tenth of it.
	maxPreamble = 16<<10 + 5

	// spliceBuffer is how many bytes each direction holds while it waits. A head with its
	// delta fits.
	spliceBuffer = 4 << 10
)

// Results of isthmus_transport_splices_total.
const (
	spliceOK      = "ok"
	spliceAgain   = "again"       // a sibling has forwarded it already
	spliceUnknown = "unknown"     // no sibling of that name is known
	spliceLimit   = "limit"       // too many, in all or from one address
	spliceFailed  = "unreachable" // the sibling does not answer
)

// preamble is what a dialer sends before the first response.
type preamble struct {
	bytes     []byte // to be read again, by us or by a sibling
	proto     string // in plaintext: ProtoGossip or protoGRPC
	to        string // the member that it is for; "" if it names none
	forwarded bool   // by a sibling
}

// readPreamble reads a ClientHello or, without TLS, the hello or the start of the HTTP/2 preface. It sends nothing, and
// leaves parse errors to the code that reads the replayed bytes.
func (t *Transport) readPreamble(c net.Conn) (o preamble, err error) {
	head := make([]byte, len(magic))
	n, err := io.ReadFull(c, head)
	if n == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		return o, errHealthCheck
	}
	if o.forwarded = string(head) == forwardedPrefix; o.forwarded {
		_, err = io.ReadFull(c, head)
	}
	if err != nil {
		return o, err
	}
	read := bytes.NewBuffer(head)
	r := io.MultiReader(bytes.NewReader(head), io.TeeReader(io.LimitReader(c, maxPreamble), read))
	switch {
	case !t.cfg.Identity.Plaintext():
		o.to = t.memberFromSNI(readServerName(readOnlyConn{c, r}))
	case string(head) == magic:
		h, _ := readHello(r)
		o.proto, o.to = ProtoGossip, h.to
	case string(head) == "PRI ": // the HTTP/2 connection preface, RFC 9113 section 3.4
		o.proto = protoGRPC
	default:
		return o, refused(refusedProtocol, "connection begins with %q: neither gossip nor gRPC in plain text", head)
	}
	if o.bytes = read.Bytes(); len(o.bytes) > maxPreamble {
		return o, refused(refusedProtocol, "connection begins with more than %d bytes before it names its target", maxPreamble)
	}
	return o, nil
}

// readServerName returns the SNI of a ClientHello. crypto/tls asks for a configuration when it
// has read one, and gives up without.
func readServerName(c readOnlyConn) (name string) {
	_ = tls.Server(c, &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
		name = h.ServerName
		return nil, errors.ErrUnsupported
	}}).Handshake()
	return name
}

// readOnlyConn discards writes.
type readOnlyConn struct {
	net.Conn
	from io.Reader
}

func (c readOnlyConn) Read(p []byte) (int, error) { return c.from.Read(p) }
func (readOnlyConn) Write(p []byte) (int, error)  { return len(p), nil }

// replayConn is a connection whose opening is read again.
type replayConn struct {
	*conn
	preamble []byte
}

func (c *replayConn) Read(p []byte) (int, error) {
	if len(c.preamble) == 0 {
		c.preamble = nil // frees it
		return c.conn.Read(p)
	}
	n := copy(p, c.preamble)
	c.preamble = c.preamble[n:]
	return n, nil
}

// memberFromSNI returns the member in an untrusted SNI of the form <watcher>.<cluster>.<clusterset>, or "".
func (t *Transport) memberFromSNI(serverName string) string {
	name, ok := strings.CutSuffix(serverName, "."+t.id.Clusterset)
	if _, _, err := gossip.SplitName(name); !ok || err != nil {
		return ""
	}
	return name
}

// forwardToSibling connects to the sibling that a connection is for, and sends it the preamble. It returns nil if the
// connection is for this watcher, and an error if forwarding fails.
func (t *Transport) forwardToSibling(ctx context.Context, c *conn, o preamble) (sibling *conn, err error) {
	if gossip.ClusterOf(o.to) != t.id.Cluster || o.to == t.cfg.Name {
		return nil, nil
	}
	result := spliceOK
	if sibling, err = t.connectSibling(ctx, c, o); err != nil {
		result = reasonOf(err)
	}
	t.metrics.splices.WithLabelValues(result).Inc()
	return sibling, err
}

// connectSibling opens the connection for forwardToSibling. The dialer is not authenticated yet, so separate limits
// apply.
func (t *Transport) connectSibling(ctx context.Context, c *conn, o preamble) (*conn, error) {
	// Half of the time stays for a handshake of our own.
	end := time.Now().Add(t.cfg.Limits.HandshakeTimeout / 2)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	if o.forwarded {
		return nil, refused(spliceAgain, "a sibling has already forwarded the connection")
	}
	addr, ok := t.siblings.find(ctx, o.to)
	if !ok {
		return nil, refused(spliceUnknown, "no sibling of that name is known")
	}
	// It counts until it is closed, also if the sibling can't be reached.
	from := limit.SourceOf(c.RemoteAddr()).String()
	if t.acquireSlot(c, "connections for siblings from "+from, t.cfg.Limits.SplicesPerSource) != nil ||
		t.acquireSlot(c, "connections for siblings", t.cfg.Limits.Splices) != nil {
		return nil, refused(spliceLimit, "too many forwarded connections")
	}
	sibling, err := t.connect(ctx, addr.String())
	if err == nil {
		_ = sibling.SetDeadline(end) // fails on a closed connection only
		if _, err = sibling.Write(append([]byte(forwardedPrefix), o.bytes...)); err != nil {
			_ = sibling.Close()
		}
	}
	if err != nil {
		t.siblings.forget(addr, err)
		return nil, refused(spliceFailed, "sibling at %s: %w", addr, err)
	}
	// Neither of the two outlives the other.
	c.onClose(func() { _ = sibling.Close() })
	sibling.onClose(func() { _ = c.Close() })
	return sibling, nil
}

// splice copies both ways until both have ended or one has broken. The sibling
// ends idle connections, as it does with its own.
func (t *Transport) splice(c, sibling *conn) {
	c.markEstablished("splice")
	defer func() { _ = c.Close() }() // and with it the sibling's
	// Time out a sibling that accepts but never responds.
	if errors.Join(c.SetDeadline(time.Time{}), sibling.SetDeadline(time.Time{}),
		sibling.SetReadDeadline(time.Now().Add(t.cfg.Limits.HandshakeTimeout))) != nil {
		return
	}
	var back sync.WaitGroup
	back.Go(func() { t.copy(c, sibling, "from_sibling") })
	t.copy(sibling, c, "to_sibling")
	back.Wait()
}

// copy copies one direction to its end, and passes that on. If it breaks, it breaks the
// other one, too.
func (t *Transport) copy(to, from *conn, direction string) {
	count, buf := t.metrics.spliced.WithLabelValues(direction), make([]byte, spliceBuffer)
	for first := true; ; first = false {
		n, err := from.Read(buf)
		if first && err == nil {
			err = from.SetReadDeadline(time.Time{}) // see splice
		}
		if n > 0 {
			count.Add(float64(n))
			_ = to.SetWriteDeadline(time.Now().Add(t.cfg.Limits.WriteTimeout)) // fails on a closed connection only
			if _, werr := to.Write(buf[:n]); werr != nil {
				err = werr
			}
		}
		if err == nil {
			continue
		}
		// After its end, the other direction has 5 s to finish.
		if !errors.Is(err, io.EOF) || to.closeWrite() != nil || to.SetReadDeadline(time.Now().Add(t.cfg.Limits.HandshakeTimeout)) != nil {
			_ = to.Close() // and with it from
		}
		return
	}
}
