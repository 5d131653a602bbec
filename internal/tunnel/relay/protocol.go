// Package relay connects tunnels through a third cluster, so that a private cluster needs only outbound connections.
//
//	caller ── connect edge ──▶ relay ◀── attach ── edge
//	                                 ─ dial back ─▶
//	                                 ◀── answer ──
//	caller ═══════════ TLS, end to end ══════════▶ edge
//
// Every connection to the relay begins with mutual TLS, a request and a response. After that, the relay copies the bytes of the TCP
// connections below, which carry the TLS of the two ends. README.md describes the protocol.
package relay

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"
)

// Protocol is the ALPN protocol on the tunnel's port.
const Protocol = "isthmus-relay/1"

const (
	maxMessage = 1 << 10
	// requestTimeout bounds the arrival of a request, and the work for it within the relay's cluster.
	requestTimeout = 4 * time.Second
	// setupTimeout bounds a request that needs a new connection between clusters. Name resolution, an https proxy and a watcher's
	// second handshake make that seven round trips, of up to 2 s each.
	setupTimeout = 30 * time.Second
	// hedgeAfter is when another attempt starts beside a late one, which a load balancer may have given to a frozen replica.
	hedgeAfter = 4 * time.Second
	// maxRoundTrip caps the measurements that extend deadlines.
	maxRoundTrip = 5 * time.Second
	// pingInterval is how often the relay pings an attached tunnel, and olderPingInterval if either is an older release. Load
	// balancers close idle connections after as little as 10 s.
	pingInterval, olderPingInterval = 5 * time.Second, time.Second
	// The relay requests no dial-backs while a ping is staleAfter late, and both ends close the connection when one is detachAfter
	// late. Two round trips are added to each.
	staleAfter, detachAfter = 2 * time.Second, 5 * time.Second
)

func pingIntervalFor(quiet bool) time.Duration {
	if quiet {
		return pingInterval
	}
	return olderPingInterval
}

func micros(n uint32) time.Duration { return time.Duration(n) * time.Microsecond }

func toMicros(d time.Duration) uint32 { return uint32(min(d, time.Minute).Microseconds()) }

func writeMessage(w io.Writer, m proto.Message) error {
	var b bytes.Buffer
	if _, err := protodelim.MarshalTo(&b, m); err != nil {
		return err
	}
	_, err := w.Write(b.Bytes())
	return err
}

func readMessage(r io.Reader, m proto.Message) error {
	return protodelim.UnmarshalOptions{MaxSize: maxMessage}.UnmarshalFrom(byteReader{r}, m)
}

// byteReader reads a length without a buffer of its own. TLS has one.
type byteReader struct{ io.Reader }

func (r byteReader) ReadByte() (byte, error) {
	var b [1]byte
	_, err := io.ReadFull(r, b[:])
	return b[0], err
}

// recordReader never reads beyond the end of a TLS record, so that crypto/tls leaves what follows the response in the socket.
// The relay needs none: callers send nothing between their request and the response.
type recordReader struct {
	net.Conn
	header [5]byte
	have   int // bytes of the header
	left   int // bytes of the body

	sent      time.Time     // the ClientHello
	roundTrip time.Duration // until the first byte after it; unlike that of TCP, it does not end at a proxy
}

func (r *recordReader) Write(b []byte) (int, error) {
	if r.sent.IsZero() {
		r.sent = time.Now()
	}
	return r.Conn.Write(b)
}

func (r *recordReader) Read(b []byte) (int, error) {
	if r.left > 0 {
		n, err := r.Conn.Read(b[:min(len(b), r.left)])
		r.left -= n
		return n, err
	}
	n, err := r.Conn.Read(b[:min(len(b), len(r.header)-r.have)])
	if r.roundTrip == 0 {
		r.roundTrip = time.Since(r.sent)
	}
	if r.have += copy(r.header[r.have:], b[:n]); r.have == len(r.header) {
		r.have, r.left = 0, int(binary.BigEndian.Uint16(r.header[3:]))
	}
	return n, err
}
