package link

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/tunnel/wire"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/isthmus-dns/isthmus/discovery/access"
)

// TestWireFormat pins the bytes that the tunnels of other versions read.
func TestWireFormat(t *testing.T) {
	require.Equal(t, "isthmus-tunnel/2", Protocol)
	require.Equal(t, [][]byte{{0, 0}, {0xff, 0xfe}, {0xff, 0xff}}, [][]byte{endFrame, resetFrame, make(Chunk, HeaderSize).Frame()})

	target := Target{Service: "db.shop", Member: "db-0", Port: 5432, UDP: true, Client: netip.MustParseAddrPort("10.0.0.1:80")}
	const targetBytes = "\x0a\x07db.shop" + "\x12\x04db-0" + "\x18\xb8\x2a" + "\x20\x01" + "\x2a\x0b10.0.0.1:80"
	require.Equal(t, "\x00\x21"+targetBytes, string(Request{Target: target}.Frame()))
	got, err := ParseRequest([]byte(targetBytes))
	require.NoError(t, err)
	require.Equal(t, access.Client{Unidentified: access.Disabled}, got.Trace.Client)
	require.Equal(t, target, got.Target)
	identified := &Trace{ID: 1, Client: access.Client{Namespace: "shop", ServiceAccount: "api", Pod: "p", Unidentified: "x"}}
	const identityBytes = "\x49\x01\x00\x00\x00\x00\x00\x00\x00" + "\x52\x04shop" + "\x5a\x03api" + "\x62\x01p" + "\x6a\x01x"
	require.Equal(t, targetBytes+identityBytes, string(Request{Target: target, Trace: identified}.Frame()[HeaderSize:]))
	require.Equal(t, "\x00\x23"+targetBytes+"\x30\x01", string(Request{Target: target, LastResort: true}.Frame()))
	require.Equal(t, "\x00\x02\x38\x01", string(Request{Drain: true}.Frame()))

	require.Equal(t, "\x00\x23"+targetBytes+"\x40\x01", string(Request{Target: target, Probe: true}.Frame()))
	server := netip.MustParseAddrPort("10.0.0.2:80")
	require.Equal(t, targetBytes+"\x7a\x0b10.0.0.2:80", string(Request{Target: target, Server: server}.Frame()[HeaderSize:]))
	subset := Target{Service: "db.shop", Subset: "v2", Port: 80}
	const serviceBytes, subsetBytes = "\x0a\x07db.shop", "\x18\x50" + "\x82\x01\x02v2"
	require.Equal(t, serviceBytes+subsetBytes, string(Request{Target: subset}.Frame()[HeaderSize:]))
	got, err = ParseRequest([]byte(serviceBytes + subsetBytes))
	require.NoError(t, err)
	require.Equal(t, subset, got.Target)

	for encoded, want := range map[string]Response{
		"\x08\x01":                    {Status: Accepted},
		"\x08\x02\x12\x02no\x50\x00":  {Status: Refused, Reason: "no"},
		"\x08\x02\x18\x01\x50\x00":    {Status: Refused, ServerDown: true},
		"\x08\x02\x50\x01":            {Status: Refused, ClusterRefused: true},
		"\x08\x02\x20\x01\x50\x00":    {Status: Refused, Denied: true},
		"\x08\x01\x3a\x0b10.0.0.2:80": {Status: Accepted, Server: server},
		"\x08\x03":                    {Status: Draining},
	} {
		require.Equal(t, encoded, string(want.Frame()[HeaderSize:]))
		got, err := ParseResponse([]byte(encoded))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// TestClusterRefused: the reason counts only if the flag is absent.
func TestClusterRefused(t *testing.T) {
	retired, stranger := []byte("cluster east was retired: run it"), []byte("cluster west has not joined the clusterset here")
	for name, tt := range map[string]struct {
		sent *wire.Response
		want bool
	}{
		"flag":                      {&wire.Response{Result: 2, Reason: []byte("no"), ClusterRefused: new(true)}, true},
		"flag overrides the reason": {&wire.Response{Result: 2, Reason: retired, ClusterRefused: new(false)}, false},
		"flag without a refusal":    {&wire.Response{Result: 1, ClusterRefused: new(true)}, false},
		"retired":                   {&wire.Response{Result: 2, Reason: retired}, true},
		"no member":                 {&wire.Response{Result: 2, Reason: stranger}, true},
		"text of a health check":    {&wire.Response{Result: 2, Reason: retired, Checked: true}, false},
		"another reason":            {&wire.Response{Result: 2, Reason: []byte("no")}, false},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := ParseResponse(encodeFrame(tt.sent)[HeaderSize:])
			require.NoError(t, err)
			require.Equal(t, tt.want, got.ClusterRefused)
		})
	}
}

func encode(to Target) []byte { return Request{Target: to}.Frame()[HeaderSize:] }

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
		got, err := ParseRequest(tc.bytes)
		require.Equal(t, tc.want == Target{}, err != nil, tc.name)
		require.Equal(t, tc.want, got.Target, tc.name)
	}
}

func FuzzRequest(f *testing.F) {
	f.Add(encode(Target{Service: "mongo.db", Member: "mongo-0", Port: 27017, UDP: true, Client: netip.MustParseAddrPort("10.1.2.3:4")}))
	f.Add(Request{Target: Target{Service: "a.b", Port: 80}, Trace: &Trace{ID: 7, Client: access.Client{Namespace: "shop", ServiceAccount: "api", Pod: "api-0"}}}.Frame()[HeaderSize:])
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := ParseRequest(b)
		if err != nil {
			return
		}
		again, err := ParseRequest(got.Frame()[HeaderSize:])
		require.NoError(t, err)
		require.Equal(t, got, again)
	})
}

func FuzzResponse(f *testing.F) {
	f.Add(Response{Status: Refused, Reason: "not exported"}.Frame()[HeaderSize:])
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := ParseResponse(b)
		if err != nil || len(got.Reason) > maxMessage/2 {
			return
		}
		again, err := ParseResponse(got.Frame()[HeaderSize:])
		require.NoError(t, err)
		require.Equal(t, got, again)
	})
}
