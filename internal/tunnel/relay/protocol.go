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
	// requestTimeout bounds the arrival of a request, and the work for it. Callers wait 5 s.
	requestTimeout = 4 * time.Second
	// pingInterval is how often the relay pings an attached tunnel. After staleAfter without a reply it requests no dial-backs there, and
	// after detachAfter both ends close the connection.
	pingInterval, staleAfter, detachAfter = time.Second, 3 * time.Second, 6 * time.Second
)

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
