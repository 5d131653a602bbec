package proxy

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/netip"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/internal/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/wire"
)

// Target is what a connection is for: a port of a service, or of one of its members.
type Target struct {
	Service string // NAME.NAMESPACE
	Cluster string // the only one that may serve it, "" for any; not sent to the remote end
	Member  string // host name of one member, "" for any
	Port    uint16
	UDP     bool
	Client  netip.AddrPort // as its cluster saw it; zero if unknown

	trace *trace // nil until there is a connection
}

func (t Target) String() string {
	s := t.Service + ":" + strconv.Itoa(int(t.Port))
	if t.Cluster != "" {
		s = t.Cluster + "." + s
	}
	if t.Member != "" {
		s = t.Member + "." + s
	}
	if t.UDP {
		s += "/udp"
	}
	return s
}

// A connection travels in frames: two bytes of length, then a message, a piece of its bytes, or one datagram. Three
// lengths have no payload.
const (
	headerSize = 2
	maxPayload = 1<<16 - 3               // the longest UDP datagram has 65,507 bytes
	frameSize  = headerSize + maxPayload // four TLS records

	frameEnd   = 0              // this direction has ended
	frameReset = maxPayload + 1 // the sender's endpoint was reset
	frameEmpty = maxPayload + 2 // an empty datagram; in protocol 1, a heartbeat

	// maxMessage bounds a message before it is parsed. Names in Kubernetes have at most 253 bytes.
	maxMessage = 1 << 10
)

var (
	endFrame   = binary.BigEndian.AppendUint16(nil, frameEnd)
	resetFrame = binary.BigEndian.AppendUint16(nil, frameReset)
	emptyFrame = binary.BigEndian.AppendUint16(nil, frameEmpty)

	errFrame   = errors.New("malformed frame")
	errMessage = errors.New("malformed message")
)

// request is a wire.Request.
type request struct {
	Target
	lastResort, drain, probe bool
}

// response is a wire.Response.
type response struct {
	status     status
	reason     string
	serverDown bool
	denied     bool
}

type status uint32

const (
	accepted status = 1
	refused  status = 2
	draining status = 3 // the process ends or has a new certificate: another link may work
)

func (r request) frame() []byte {
	w := &wire.Request{Service: r.Service, Member: r.Member, Port: uint32(r.Port), Udp: r.UDP, LastResort: r.lastResort, Drain: r.drain, Probe: r.probe}
	if r.Client.IsValid() {
		w.Client = r.Client.String()
	}
	if r.trace != nil {
		c := r.trace.client
		w.Id, w.Namespace, w.ServiceAccount, w.Pod, w.Unidentified = r.trace.id, c.Namespace, c.ServiceAccount, c.Pod, c.Unidentified
	}
	return frameOf(w)
}

func (r response) frame() []byte {
	return frameOf(&wire.Response{Result: uint32(r.status), Reason: []byte(r.reason[:min(len(r.reason), maxMessage/2)]), ServerDown: r.serverDown, Denied: r.denied})
}

func frameOf(m proto.Message) []byte {
	b, _ := proto.MarshalOptions{}.MarshalAppend(make([]byte, headerSize, 64), m) // names are DNS labels, and so valid UTF-8
	binary.BigEndian.PutUint16(b, uint16(len(b)-headerSize))
	return b
}

func parseRequest(b []byte) (request, error) {
	var w wire.Request
	if err := proto.Unmarshal(b, &w); err != nil {
		return request{}, fmt.Errorf("%w: %w", errMessage, err)
	}
	if w.Drain {
		return request{drain: true}, nil
	}
	if w.Service == "" || w.Port == 0 || w.Port > math.MaxUint16 {
		return request{}, fmt.Errorf("%w: no service or no port", errMessage)
	}
	r := request{Target: Target{Service: w.Service, Member: w.Member, Port: uint16(w.Port), UDP: w.Udp}, lastResort: w.LastResort, probe: w.Probe}
	r.Client, _ = netip.ParseAddrPort(w.Client) // none, or a form of a later version
	c := access.Client{Namespace: w.Namespace, ServiceAccount: w.ServiceAccount, Pod: w.Pod, Unidentified: w.Unidentified}
	r.trace = &trace{id: cmp.Or(w.Id, rand.Uint64()), client: c.Sanitized()}
	return r, nil
}

func parseResponse(b []byte) (response, error) {
	var w wire.Response
	if err := proto.Unmarshal(b, &w); err != nil {
		return response{}, fmt.Errorf("%w: %w", errMessage, err)
	}
	return response{status(w.Result), string(w.Reason), w.ServerDown, w.Denied}, nil
}

// readLength reads the header of a frame.
func readLength(r io.Reader) (int, error) {
	var header [headerSize]byte
	switch n, err := io.ReadFull(r, header[:]); {
	case n == 1:
		return 0, errFrame
	case err != nil:
		return 0, err
	}
	return int(binary.BigEndian.Uint16(header[:])), nil
}

// readMessage reads a frame, and parses it.
func readMessage[M any](r io.Reader, parse func([]byte) (M, error)) (m M, err error) {
	size, err := readLength(r)
	if err != nil {
		return m, err
	}
	return readPayload(r, size, parse)
}

func readPayload[M any](r io.Reader, size int, parse func([]byte) (M, error)) (m M, err error) {
	if size > maxMessage {
		return m, fmt.Errorf("%w: message of %d bytes", errFrame, size)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return m, err
	}
	return parse(b)
}
