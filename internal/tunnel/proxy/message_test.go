package proxy

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/access"
)

// TestWireFormat pins the bytes that released peers read and write.
func TestWireFormat(t *testing.T) {
	require.Equal(t, "isthmus-tunnel/1", Proto)
	require.Equal(t, "isthmus-tunnel/2", ProtoShared)
	require.Equal(t, [][]byte{{0, 0}, {0xff, 0xfe}, {0xff, 0xff}}, [][]byte{endFrame, resetFrame, emptyFrame})

	target := Target{Service: "db.shop", Member: "db-0", Port: 5432, UDP: true, Client: netip.MustParseAddrPort("10.0.0.1:80")}
	const targetBytes = "\x0a\x07db.shop" + "\x12\x04db-0" + "\x18\xb8\x2a" + "\x20\x01" + "\x2a\x0b10.0.0.1:80"
	require.Equal(t, "\x00\x21"+targetBytes, string(request{Target: target}.frame()))
	got, err := parseRequest([]byte(targetBytes))
	require.NoError(t, err)
	require.Equal(t, access.Client{Unidentified: access.Disabled}, got.trace.client)
	got.trace = nil
	require.Equal(t, target, got.Target)
	identified := target
	identified.trace = &trace{id: 1, client: access.Client{Namespace: "shop", ServiceAccount: "api", Pod: "p", Unidentified: "x"}}
	const identityBytes = "\x49\x01\x00\x00\x00\x00\x00\x00\x00" + "\x52\x04shop" + "\x5a\x03api" + "\x62\x01p" + "\x6a\x01x"
	require.Equal(t, targetBytes+identityBytes, string(request{Target: identified}.frame()[headerSize:]))
	require.Equal(t, "\x00\x23"+targetBytes+"\x30\x01", string(request{Target: target, lastResort: true}.frame()))
	require.Equal(t, "\x00\x02\x38\x01", string(request{drain: true}.frame()))

	require.Equal(t, "\x00\x23"+targetBytes+"\x40\x01", string(request{Target: target, probe: true}.frame()))

	for encoded, want := range map[string]response{
		"\x08\x01":           {status: accepted},
		"\x08\x02\x12\x02no": {status: refused, reason: "no"},
		"\x08\x02\x18\x01":   {status: refused, serverDown: true},
		"\x08\x02\x20\x01":   {status: refused, denied: true},
		"\x08\x03":           {status: draining},
	} {
		require.Equal(t, encoded, string(want.frame()[headerSize:]))
		got, err := parseResponse([]byte(encoded))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}
