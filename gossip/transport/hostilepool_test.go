package transport

import (
	"encoding/binary"
	"io"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// counter reads one series of a registry, 0 if it is not there.
func counter(t testing.TB, r *prometheus.Registry, name, reason string) float64 {
	t.Helper()
	families, err := r.Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && len(m.GetLabel()) == 1 && m.GetLabel()[0].GetValue() == reason {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

// poolVictim is a pool on a real port, and an authenticated watcher of another
// cluster that speaks memberlist's protocol as it likes.
func poolVictim(t *testing.T) (east *member, evil hostile, refused func(reason string) float64) {
	t.Helper()
	prod := newAuthority(t, "prod")
	r := prometheus.NewRegistry()
	m := &member{
		running: start(t, Config{Name: "w0.east", Identity: identity(t, prod, "east", trust.Watcher)}),
		echo:    &echo{messages: make(chan string, 1024)},
	}
	m.runPool(t, gossip.Config{Registerer: r})
	return m, hostile{id: identity(t, prod, "west", trust.Watcher)}, func(reason string) float64 {
		return counter(t, r, "isthmus_gossip_refused_total", reason)
	}
}

// fourGiB is a value in MessagePack that claims to be that long: a map with one
// entry, whose value is a time.
var fourGiB = []byte{0x81, 0xa1, 'x', 0xc9, 0xff, 0xff, 0x7f, 0xff, 0xff, 2, 3}

// TestHostilePackets sends over TLS what memberlist would choke on.
func TestHostilePackets(t *testing.T) {
	east, evil, refused := poolVictim(t)
	conn, answer := evil.hello(t, east.Addr(), kindPackets, "w0.west")
	require.Equal(t, codeOK, answer.code)
	nested := []byte{8, 'x'}
	for range 1000 {
		nested = append(binary.BigEndian.AppendUint16([]byte{7, 1}, uint16(len(nested))), nested...)
	}
	before := systemMemory()
	for _, c := range []struct {
		name   string
		packet []byte
		reason string
	}{
		{"inflating", append([]byte{9, 0x82}, make([]byte, 8<<10)...), "type"},
		{"encrypted", append([]byte{10}, make([]byte, 100)...), "type"},
		{"labeled", []byte{244, 1, 'a', 0}, "type"},
		{"compound in a compound", nested, "type"},
		{"inflating in a compound", []byte{7, 1, 0, 2, 9, 0x82}, "type"},
		{"truncated compound", []byte{7, 200, 0, 1}, "truncated"},
		{"wrong checksum", []byte{12, 1, 2, 3, 4, 8, 'x'}, "checksum"},
		{"empty message", []byte{7, 1, 0, 0}, "empty"},
		{"huge suspicion", append([]byte{3}, make([]byte, 8<<10)...), "too_large"},
		{"push/pull in a packet", []byte{6, 0x83}, "type"},
		{"a short value that claims 4 GiB", append([]byte{2}, fourGiB...), "encoding"},
	} {
		t.Run(c.name, func(t *testing.T) {
			had := refused(c.reason)
			_, err := conn.Write(appendPacket(nil, c.packet))
			require.NoError(t, err)
			wait.For(t, func(try wait.Try) { require.Equal(try, had+1, refused(c.reason)) })
		})
	}
	require.Less(t, systemMemory(), before+64<<20, "what came was not inflated")
	_, err := conn.Write(appendPacket(nil, append([]byte{8}, "still taken"...)))
	require.NoError(t, err)
	require.Equal(t, "still taken", <-east.messages)
}

// systemMemory returns how many bytes the process has ever had from the system.
func systemMemory() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Sys
}

// header is memberlist's push/pull header in MessagePack: 33 bytes if the state is
// small.
func header(nodes, state uint32) []byte {
	b := append([]byte{6, 0x83, 0xa5}, "Nodes"...)
	b = binary.BigEndian.AppendUint32(append(b, 0xce), nodes)
	b = append(append(b, 0xac), "UserStateLen"...)
	if state < 0x80 {
		b = append(b, byte(state))
	} else {
		b = binary.BigEndian.AppendUint32(append(b, 0xce), state)
	}
	return append(append(b, 0xa4), "Join\xc2"...)
}

// TestHostileStreams opens streams that announce what memberlist would choke on.
func TestHostileStreams(t *testing.T) {
	east, evil, refused := poolVictim(t)
	require.Len(t, header(1<<20, 0), 33)
	before := systemMemory()
	for name, send := range map[string][]byte{
		"a header of 33 bytes":           header(1<<20, 0), // a million members
		"more members than there may be": header(gossip.MaxMembers+1, 0),
		"a state of 4 GiB":               header(1, 1<<32-1),
		"a header that claims 4 GiB":     append([]byte{6}, fourGiB...),
		"a member that claims 4 GiB":     append(header(1, 0), fourGiB...),
		"compressed":                     append([]byte{9, 0x82}, make([]byte, 30<<10)...),
		"encrypted":                      append([]byte{10, 0, 0, 1, 0}, make([]byte, 256)...),
		"labeled":                        {244, 1, 'a', 6},
		"user message":                   {8, 0x81, 0xa1, 'x', 1},
	} {
		t.Run(name, func(t *testing.T) {
			had := refused("stream")
			conn, answer := evil.hello(t, east.Addr(), kindStream, "w0.west")
			require.Equal(t, codeOK, answer.code)
			_, _ = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(send))), send...)) // it may be refused before the last byte
			require.NoError(t, conn.SetReadDeadline(time.Now().Add(patience)))
			_, err := io.Copy(io.Discard, conn) // memberlist may answer with an error
			require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
			wait.For(t, func(try wait.Try) { require.Equal(try, had+1, refused("stream")) })
		})
	}
	require.Less(t, systemMemory(), before+64<<20, "nothing was allocated because a message says so")
	require.Equal(t, []string{"w0.east"}, east.names())
}
