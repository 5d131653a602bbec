package link

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"strconv"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/wire"
)

// Target is what a connection is for: a port of a service, or of one of its members or subsets.
type Target struct {
	Service string // NAME.NAMESPACE
	Cluster string // the only one that may serve it, "" for any; not sent to the remote end
	Member  string // host name of one member, "" for any
	Subset  string // "" for all servers
	Port    uint16
	UDP     bool
	// WithLocal makes the local cluster a candidate like any other, instead of the last resort. It is not sent.
	WithLocal bool
	Client    netip.AddrPort // as its cluster saw it; zero if unknown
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
	if t.Subset != "" {
		s += " subset " + t.Subset
	}
	return s
}

// A connection travels in frames: two bytes of length, then a message, a piece of its bytes, or one datagram. Three
// lengths have no payload.
const (
	HeaderSize = 2
	MaxPayload = 1<<16 - 3               // the longest UDP datagram has 65,507 bytes
	FrameSize  = HeaderSize + MaxPayload // four TLS records
	// MaxSegment makes a frame, with the multiplexer's header and in TLS records, fit into one of Linux's packets before segmentation
	// (GSO). They have up to 64 KiB, less headers and a part of a segment. A few bytes more would double their number.
	MaxSegment = 60<<10 - muxHeaderSize - HeaderSize

	FrameEnd   = 0              // this direction has ended
	FrameReset = MaxPayload + 1 // the sender's endpoint was reset
	FrameEmpty = MaxPayload + 2 // an empty datagram; in protocol 1, a heartbeat

	// maxMessage bounds a message before it is parsed. Names in Kubernetes have at most 253 bytes.
	maxMessage = 1 << 10
)

// The frames without a payload, and the violations of the protocol.
var (
	EndFrame   = binary.BigEndian.AppendUint16(nil, FrameEnd)
	ResetFrame = binary.BigEndian.AppendUint16(nil, FrameReset)
	EmptyFrame = binary.BigEndian.AppendUint16(nil, FrameEmpty)

	ErrFrame   = errors.New("malformed frame")
	ErrMessage = errors.New("malformed message")
)

// Trace is what both ends record about a connection. Within one process they share it.
type Trace struct {
	ID             uint64
	Client         access.Client
	Sent, Received atomic.Int64  // by the client
	End            atomic.Uint32 // the first cause of its end, as an accesslog.State
}

// Request is a wire.Request.
type Request struct {
	Target
	Trace                    *Trace // nil in a drain
	LastResort, Drain, Probe bool
	Check                    bool
	Server                   netip.AddrPort // may be zero
}

// Response is a wire.Response.
type Response struct {
	Status     Status
	Reason     string
	ServerDown bool
	Denied     bool
	Limited    bool
	Checked    bool
	Server     netip.AddrPort // may be zero
	// Incarnation is that of the cluster which accepts or refuses a link.
	Incarnation discovery.Incarnation
}

// clusterRefusal matches the reasons that released tunnels give. They send no flag for these.
var clusterRefusal = regexp.MustCompile(`^cluster \S+ (was retired|has not joined the clusterset)`)

// RefusesCluster reports whether the tunnel would refuse every request of the local cluster. In protocol 2, only older releases say
// so on a stream: others drain the link.
func (r Response) RefusesCluster() bool {
	return r.Status == Refused && !r.Checked && clusterRefusal.MatchString(r.Reason)
}

// Status is the result of a Request.
type Status uint32

// The statuses. Nothing was delivered unless it is Accepted.
const (
	Accepted Status = 1
	Refused  Status = 2
	Draining Status = 3 // the process ends or has a new certificate: another link may work
)

// noMember is no host name. It makes a tunnel refuse a request whose subset it would ignore.
const noMember = "-"

// Frame encodes the request.
func (r Request) Frame() []byte {
	w := &wire.Request{
		Service: r.Service, Member: r.Member, Port: uint32(r.Port), Udp: r.UDP, LastResort: r.LastResort, Drain: r.Drain, Probe: r.Probe, Check: r.Check,
		Client: textOf(r.Client), Server: textOf(r.Server),
	}
	if r.Subset != "" {
		w.Subset, w.Member = r.Subset, noMember
	}
	if r.Trace != nil {
		c := r.Trace.Client
		w.Id, w.Namespace, w.ServiceAccount, w.Pod, w.Unidentified = r.Trace.ID, c.Namespace, c.ServiceAccount, c.Pod, c.Unidentified
	}
	return frameOf(w)
}

// Frame encodes the response.
func (r Response) Frame() []byte {
	return frameOf(&wire.Response{
		Result: uint32(r.Status), Reason: []byte(r.Reason[:min(len(r.Reason), maxMessage/2)]),
		ServerDown: r.ServerDown, Denied: r.Denied, Limited: r.Limited, Checked: r.Checked, Server: textOf(r.Server),
		Uid: r.Incarnation.UID, Instance: r.Incarnation.Instance,
	})
}

func textOf(addr netip.AddrPort) string {
	if !addr.IsValid() {
		return ""
	}
	return addr.String()
}

// addrOf returns zero for no address, or for a form of a later version.
func addrOf(text string) netip.AddrPort {
	if text == "" { // saves the error
		return netip.AddrPort{}
	}
	addr, _ := netip.ParseAddrPort(text)
	return addr
}

func frameOf(m proto.Message) []byte {
	b, _ := proto.MarshalOptions{}.MarshalAppend(make([]byte, HeaderSize, 64), m) // names are DNS labels, and so valid UTF-8
	binary.BigEndian.PutUint16(b, uint16(len(b)-HeaderSize))
	return b
}

// ParseRequest decodes the payload of a frame.
func ParseRequest(b []byte) (Request, error) {
	var w wire.Request
	if err := proto.Unmarshal(b, &w); err != nil {
		return Request{}, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	if w.Drain {
		return Request{Drain: true}, nil
	}
	if w.Service == "" || w.Port == 0 || w.Port > math.MaxUint16 {
		return Request{}, fmt.Errorf("%w: no service or no port", ErrMessage)
	}
	r := Request{Target: Target{Service: w.Service, Member: w.Member, Port: uint16(w.Port), UDP: w.Udp}, LastResort: w.LastResort, Probe: w.Probe, Check: w.Check}
	if w.Subset != "" {
		r.Subset, r.Member = w.Subset, ""
	}
	r.Client = addrOf(w.Client)
	r.Server = addrOf(w.Server)
	c := access.Client{Namespace: w.Namespace, ServiceAccount: w.ServiceAccount, Pod: w.Pod, Unidentified: w.Unidentified}
	r.Trace = &Trace{ID: cmp.Or(w.Id, rand.Uint64()), Client: c.Sanitized()}
	return r, nil
}

// ParseResponse decodes the payload of a frame.
func ParseResponse(b []byte) (Response, error) {
	var w wire.Response
	if err := proto.Unmarshal(b, &w); err != nil {
		return Response{}, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return Response{
		Status: Status(w.Result), Reason: string(w.Reason),
		ServerDown: w.ServerDown, Denied: w.Denied, Limited: w.Limited, Checked: w.Checked, Server: addrOf(w.Server),
		Incarnation: discovery.Incarnation{UID: w.Uid, Instance: w.Instance},
	}, nil
}

// ReadLength reads the header of a frame.
func ReadLength(r io.Reader) (int, error) {
	var header [HeaderSize]byte
	switch n, err := io.ReadFull(r, header[:]); {
	case n == 1:
		return 0, ErrFrame
	case err != nil:
		return 0, err
	}
	return int(binary.BigEndian.Uint16(header[:])), nil
}

// readMessage reads a frame, and parses it.
func readMessage[M any](r io.Reader, parse func([]byte) (M, error)) (m M, err error) {
	size, err := ReadLength(r)
	if err != nil {
		return m, err
	}
	return ReadPayload(r, size, parse)
}

// ReadPayload is readMessage after the header.
func ReadPayload[M any](r io.Reader, size int, parse func([]byte) (M, error)) (m M, err error) {
	if size > maxMessage {
		return m, fmt.Errorf("%w: message of %d bytes", ErrFrame, size)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return m, err
	}
	return parse(b)
}
