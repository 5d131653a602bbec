package proxy

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/isthmus-dns/isthmus/internal/access"
)

func encode(to Target) []byte { return request{Target: to}.frame()[headerSize:] }

// TestParseRequest: fields of later versions are ignored, and invalid requests are refused.
func TestParseRequest(t *testing.T) {
	member := Target{Service: "mongo.db", Member: "mongo-0", Port: 27017}
	later := protowire.AppendString(protowire.AppendTag(encode(member), 9, protowire.BytesType), "later")
	later = protowire.AppendFixed64(protowire.AppendTag(later, 3000, protowire.Fixed64Type), 1)
	withClient := Target{Service: "a.b", Port: 80, Client: netip.MustParseAddrPort("[2001:db8::1]:999")}
	for _, tc := range []struct {
		name  string
		bytes []byte
		want  Target
	}{
		{"a member", encode(member), member},
		{"UDP", encode(Target{Service: "dns.net", Port: 53, UDP: true}), Target{Service: "dns.net", Port: 53, UDP: true}},
		{"a later version", later, member},
		{"a client", encode(withClient), withClient},
		{"an odd client", append(encode(Target{Service: "a.b", Port: 80}), "\x2a\x02me"...), Target{Service: "a.b", Port: 80}},
		{"nothing", nil, Target{}},
		{"no port", encode(Target{Service: "a.b"}), Target{}},
		{"a large port", protowire.AppendVarint([]byte("\x0a\x03a.b\x18"), 1<<16+80), Target{}},
		{"half a message", encode(member)[:12], Target{}},
	} {
		got, err := parseRequest(tc.bytes)
		require.Equal(t, tc.want == Target{}, err != nil, tc.name)
		got.trace = nil
		require.Equal(t, tc.want, got.Target, tc.name)
	}
}

func FuzzRequest(f *testing.F) {
	f.Add(encode(Target{Service: "mongo.db", Member: "mongo-0", Port: 27017, UDP: true, Client: netip.MustParseAddrPort("10.1.2.3:4")}))
	f.Add(encode(Target{Service: "a.b", Port: 80, trace: &trace{id: 7, client: access.Client{Namespace: "shop", ServiceAccount: "api", Pod: "api-0"}}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := parseRequest(b)
		if err != nil {
			return
		}
		again, err := parseRequest(got.frame()[headerSize:])
		require.NoError(t, err)
		require.Equal(t, got, again)
	})
}

func FuzzResponse(f *testing.F) {
	f.Add(response{status: refused, reason: "not exported"}.frame()[headerSize:])
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := parseResponse(b)
		if err != nil || len(got.reason) > maxMessage/2 {
			return
		}
		again, err := parseResponse(got.frame()[headerSize:])
		require.NoError(t, err)
		require.Equal(t, got, again)
	})
}

// FuzzFrames: whatever a remote cluster sends in protocol 1, its end gets the payload of whole
// frames, and at most a part of the last one.
func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x00\x02hi\xff\xff\x00\x03you\x00\x00"))
	f.Add([]byte("\x00\x02hi\xff\xfe"))
	f.Add([]byte("\x00\x05hi"))
	f.Fuzz(func(t *testing.T, b []byte) {
		local := &memory{}
		c := &v1Bridge{
			link: &memory{in: bytes.NewReader(b)}, local: local, buffers: &v1Buffers{},
			received: prometheus.NewCounter(prometheus.CounterOpts{Name: "received"}),
		}
		err := c.receiveAll()
		var want []byte
		whole := false
		for !whole && len(b) >= headerSize {
			size := int(b[0])<<8 | int(b[1])
			b = b[headerSize:]
			whole = size == frameEnd || size == frameReset
			if !whole && size != frameEmpty {
				n := min(size, len(b))
				want, b = append(want, b[:n]...), b[n:]
			}
		}
		require.Equal(t, whole, err == nil)
		require.Equal(t, string(want), local.out.String())
	})
}

// memory is a connection that has got all that it will get.
type memory struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (m *memory) Read(b []byte) (int, error)      { return m.in.Read(b) }
func (m *memory) Write(b []byte) (int, error)     { return m.out.Write(b) }
func (m *memory) SetReadDeadline(time.Time) error { return nil }
func (m *memory) Close() error                    { return nil }

func (m *memory) readRecords(b []byte) (int, error)      { return m.Read(b) }
func (m *memory) writeRecords([]byte, int, []byte) error { return nil }
