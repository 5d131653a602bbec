package link

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"strconv"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/access"
	"github.com/isthmus-dns/isthmus/tunnel/wire"
)

// Two messages begin a stream: the Request of the client's tunnel, and the Response of the server's tunnel. On the wire
// they are the protocol buffers of package wire.

// Target is what a connection is for: a port of a service, or of one of its members or subsets.
type Target struct {
	Service string // NAME.NAMESPACE
	Cluster string // the only cluster that may serve the connection, "" for any; not sent to the remote end
	Member  string // the host name of one Pod of a headless service, "" for any
	Subset  string // a named group of the service's Pods, "" for all; if it is set, Member is ignored
	Port    uint16
	UDP     bool
	// WithLocal makes the local cluster a candidate like any other, instead of the last resort. It is not sent.
	WithLocal bool
	Client    netip.AddrPort // the client's address in its cluster; zero if unknown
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

// Trace is what both ends record about a connection for the access log. Within one process they share it.
type Trace struct {
	ID             uint64
	Client         access.Client
	Sent, Received atomic.Int64  // bytes, from the client's point of view
	End            atomic.Uint32 // the first cause of the connection's end, as an accesslog.State
}

// Request asks a remote tunnel to connect a stream to a server. It has four forms:
//
//	neither Probe nor Drain   a client's connection to Target
//	Probe                     a test whether a server of Target accepts a connection
//	Probe and Check           the same test, with the service's health check
//	Drain                     no request, but a notice about the link
type Request struct {
	Target
	Trace *Trace // nil with Drain
	// LastResort means that the client has no other cluster to try, so both tunnels wait longer.
	LastResort bool
	// Drain announces that the link takes no more streams. All other fields are then unset.
	Drain bool
	// Probe only asks whether a server accepts a connection.
	Probe bool
	// Check adds the service's health check to a probe.
	Check bool
	// Server is the server to try first, or zero.
	Server netip.AddrPort
}

// Response accepts or refuses a Request, or a whole link.
type Response struct {
	Status     Status
	Reason     string         // explains a refusal
	ServerDown bool           // the servers themselves have refused the connection
	Limited    bool           // a limit of the tunnel is reached
	Checked    bool           // the status is the result of the service's health check
	Server     netip.AddrPort // the server that has accepted, if the request has named one
	// Denied means that no access rule allows the client. With Accepted, the client is let in anyway, because of audit mode.
	// In the refusal of a link, it means that the dialing cluster is not a member of the clusterset.
	Denied bool
	// ClusterRefused means that the tunnel would refuse every request of the dialing cluster. A tunnel usually drains such a link
	// instead, but the membership may end while it serves a request.
	ClusterRefused bool
	// Incarnation identifies the cluster that accepts or refuses a link.
	Incarnation discovery.Incarnation
}

// Status is the result of a Request.
type Status uint32

// The statuses. Nothing was delivered to a server unless the status is Accepted.
const (
	Accepted Status = 1
	Refused  Status = 2
	Draining Status = 3 // the process ends or has a new certificate: another link may work
)

// clusterRefusal matches the reasons with which a tunnel of 4da71871 refuses a whole cluster. It sends no cluster_refused.
var clusterRefusal = regexp.MustCompile(`^cluster \S+ (was retired|has not joined the clusterset)`)

// Frame encodes the request.
func (r Request) Frame() []byte {
	w := &wire.Request{
		Service: r.Service, Member: r.Member, Subset: r.Subset, Port: uint32(r.Port), Udp: r.UDP,
		LastResort: r.LastResort, Drain: r.Drain, Probe: r.Probe, Check: r.Check,
		Client: formatAddr(r.Client), Server: formatAddr(r.Server),
	}

	if r.Trace != nil {
		client := r.Trace.Client
		w.Id = r.Trace.ID
		w.Namespace = client.Namespace
		w.ServiceAccount = client.ServiceAccount
		w.Pod = client.Pod
		w.Unidentified = client.Unidentified
	}
	return encodeFrame(w)
}

// ParseRequest decodes the payload of a frame. Except with Drain, the result has a Trace, whose ID is random if none was sent.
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

	r := Request{
		Target:     Target{Service: w.Service, Member: w.Member, Port: uint16(w.Port), UDP: w.Udp, Client: parseAddr(w.Client)},
		LastResort: w.LastResort, Probe: w.Probe, Check: w.Check, Server: parseAddr(w.Server),
	}
	if w.Subset != "" {
		r.Subset, r.Member = w.Subset, ""
	}

	client := access.Client{Namespace: w.Namespace, ServiceAccount: w.ServiceAccount, Pod: w.Pod, Unidentified: w.Unidentified}
	r.Trace = &Trace{ID: cmp.Or(w.Id, rand.Uint64()), Client: client.Sanitized()}
	return r, nil
}

// Frame encodes the response. It truncates a long reason, so that the message stays within maxMessage.
func (r Response) Frame() []byte {
	w := &wire.Response{
		Result: uint32(r.Status), Reason: []byte(r.Reason[:min(len(r.Reason), maxMessage/2)]),
		ServerDown: r.ServerDown, Denied: r.Denied, Limited: r.Limited, Checked: r.Checked, Server: formatAddr(r.Server),
		Uid: r.Incarnation.UID, Instance: r.Incarnation.Instance,
	}
	if r.Status == Refused {
		w.ClusterRefused = new(r.ClusterRefused)
	}
	return encodeFrame(w)
}

// ParseResponse decodes the payload of a frame.
func ParseResponse(b []byte) (Response, error) {
	var w wire.Response
	if err := proto.Unmarshal(b, &w); err != nil {
		return Response{}, fmt.Errorf("%w: %w", ErrMessage, err)
	}

	r := Response{
		Status: Status(w.Result), Reason: string(w.Reason),
		ServerDown: w.ServerDown, Denied: w.Denied, Limited: w.Limited, Checked: w.Checked, Server: parseAddr(w.Server),
		Incarnation: discovery.Incarnation{UID: w.Uid, Instance: w.Instance},
	}
	if r.Status == Refused {
		r.ClusterRefused = w.GetClusterRefused()
		if w.ClusterRefused == nil {
			r.ClusterRefused = !r.Checked && clusterRefusal.MatchString(r.Reason)
		}
	}
	return r, nil
}

func encodeFrame(m proto.Message) []byte {
	// Marshalling fails only for invalid UTF-8, and the names are DNS labels.
	frame, _ := proto.MarshalOptions{}.MarshalAppend(make([]byte, HeaderSize, 64), m)
	binary.BigEndian.PutUint16(frame, uint16(len(frame)-HeaderSize))
	return frame
}

func formatAddr(addr netip.AddrPort) string {
	if !addr.IsValid() {
		return ""
	}
	return addr.String()
}

// parseAddr returns zero for no address, or for a form of a later version.
func parseAddr(text string) netip.AddrPort {
	if text == "" { // avoids allocating an error
		return netip.AddrPort{}
	}
	addr, _ := netip.ParseAddrPort(text)
	return addr
}
