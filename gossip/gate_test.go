package gossip

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"runtime"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/stretchr/testify/require"
)

// aliveMessage has the fields of memberlist's alive message.
type aliveMessage struct {
	Incarnation uint32
	Node        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Vsn         []uint8
}

func encode(t testing.TB, kind byte, v any) []byte {
	t.Helper()
	buf := bytes.NewBuffer([]byte{kind})
	require.NoError(t, codec.NewEncoder(buf, &codec.MsgpackHandle{}).Encode(v))
	return buf.Bytes()
}

// sendAlive lets a member claim that another one is alive.
func sendAlive(t *testing.T, from *node, name string, addr, meta []byte) {
	t.Helper()
	msg := encode(t, typeAlive, aliveMessage{
		Incarnation: 1, Node: name, Addr: addr, Port: 7946, Meta: meta,
		Vsn: []uint8{1, 5, protocol, delegateProtocol, delegateProtocol, delegateProtocol},
	})
	_, err := from.port.WritePacket(msg, Peer{Addr: firstAddr})
	require.NoError(t, err)
}

func compound(parts ...[]byte) []byte {
	b := []byte{typeCompound, byte(len(parts))}
	for _, p := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
	}
	return append(b, bytes.Join(parts, nil)...)
}

func checksummed(b []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{typeCRC}, crc32.ChecksumIEEE(b)), b...)
}

// fourGiB is a value in MessagePack that claims to be that long: a map with one
// entry, whose value is a time.
var fourGiB = []byte{0x81, 0xa1, 'x', 0xc9, 0xff, 0xff, 0x7f, 0xff, 0xff, 2, 3}

func TestSplitPacket(t *testing.T) {
	ack, ping := []byte{typeAck, 0x80}, []byte{typePing, 0x81, 0xa1, 'x', 3}
	for _, c := range []struct {
		name string
		give []byte
		want [][]byte
		err  error
	}{
		{name: "one message", give: ping, want: [][]byte{ping}},
		{name: "checksummed", give: checksummed(ping), want: [][]byte{ping}},
		{name: "compound", give: compound(ping, ack, ack), want: [][]byte{ping, ack, ack}},
		{name: "checksummed compound", give: checksummed(compound(ping, ack)), want: [][]byte{ping, ack}},
		{name: "empty", err: errEmpty},
		{name: "empty under checksum", give: checksummed(nil), err: errEmpty},
		{name: "short checksum", give: []byte{typeCRC, 0, 0}, err: errTruncated},
		{name: "wrong checksum", give: append(checksummed(ping), 9), err: errChecksum},
		{name: "compressed", give: []byte{9, 0x80}, err: errType},
		{name: "encrypted", give: []byte{10, 0x80}, err: errType},
		{name: "labeled", give: []byte{244, 1, 'a', typePing}, err: errType},
		{name: "push/pull in a packet", give: []byte{typePushPull, 0x80}, err: errType},
		{name: "user message inside", give: compound(ping, []byte{typeUser, 1}), err: errType},
		{name: "compound inside", give: compound(compound(ping)), err: errType},
		{name: "checksum inside", give: checksummed(checksummed(ping)), err: errType},
		{name: "empty inside", give: compound(ping, nil), err: errEmpty},
		{name: "no count", give: []byte{typeCompound}, err: errTruncated},
		{name: "no lengths", give: []byte{typeCompound, 9, 0}, err: errTruncated},
		{name: "truncated", give: compound(ping, ping)[:9], err: errTruncated},
		{name: "a value that claims 4 GiB", give: append([]byte{typeAck}, fourGiB...), err: errEncoding},
		{name: "no value", give: []byte{typeAck}, err: errEncoding},
		{name: "long control message", give: append(ping, make([]byte, maxControl)...), err: errTooLarge},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := splitPacket(c.give)
			require.ErrorIs(t, err, c.err)
			if c.err == nil {
				require.Equal(t, c.want, got)
			}
		})
	}
}

// pushPull is a push/pull with a header and some members.
func pushPull(t testing.TB, h pushPullHeader, members int) []byte {
	t.Helper()
	b := encode(t, typePushPull, h)
	for range members {
		b = append(b, encode(t, 0, aliveMessage{Node: "w0.c1", Addr: []byte{10, 0, 0, 1}})[1:]...)
	}
	return b
}

func TestCheckStream(t *testing.T) {
	for _, c := range []struct {
		name   string
		give   []byte
		answer bool
		err    error
	}{
		{name: "push/pull", give: pushPull(t, pushPullHeader{Nodes: 2, Join: true}, 2)},
		{name: "largest", give: pushPull(t, pushPullHeader{Nodes: MaxMembers}, MaxMembers)},
		{name: "error as an answer", give: []byte{typeError, 0x80}, answer: true},
		{name: "error unasked", give: []byte{typeError, 0x80}, err: errType},
		{name: "user message", give: []byte{typeUser, 0x80}, err: errType},
		{name: "ping", give: []byte{typePing, 0x80}, err: errType},
		{name: "compressed", give: []byte{9, 0x80}, err: errType},
		{name: "labeled", give: []byte{244, 1, 'a', typePushPull}, err: errType},
		{name: "nothing", err: errEmpty},
		{name: "no header", give: []byte{typePushPull}, err: errEncoding},
		{name: "too many members", give: pushPull(t, pushPullHeader{Nodes: MaxMembers + 1}, 0), err: errTooLarge},
		{name: "a million members", give: pushPull(t, pushPullHeader{Nodes: 1 << 20}, 0), err: errTooLarge},
		{name: "state", give: pushPull(t, pushPullHeader{UserStateLen: 1}, 0), err: errTooLarge},
		{name: "negative", give: pushPull(t, pushPullHeader{Nodes: -1}, 0), err: errTooLarge},
		{name: "fewer members than announced", give: pushPull(t, pushPullHeader{Nodes: 3}, 2), err: errEncoding},
		{name: "a header that claims 4 GiB", give: append([]byte{typePushPull}, fourGiB...), err: errEncoding},
		{name: "a member that claims 4 GiB", give: append(pushPull(t, pushPullHeader{Nodes: 1}, 0), fourGiB...), err: errEncoding},
	} {
		t.Run(c.name, func(t *testing.T) { require.ErrorIs(t, checkStream(c.give, c.answer), c.err) })
	}
}

// FuzzGate gives memberlist's decoder what passes the gate. No message makes it
// allocate much.
func FuzzGate(f *testing.F) {
	f.Add(checksummed(compound([]byte{typeAck, 0x80}, append([]byte{typePing}, fourGiB...))))
	f.Add(append([]byte{typePing}, fourGiB...))
	f.Add(pushPull(f, pushPullHeader{Nodes: 2, Join: true}, 2))
	f.Add(append(pushPull(f, pushPullHeader{Nodes: 1}, 0), fourGiB...))
	f.Add(append([]byte{typePushPull}, fourGiB...))
	f.Fuzz(func(t *testing.T, b []byte) {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		msgs, err := splitPacket(b)
		if err != nil {
			msgs = nil
		}
		for _, msg := range msgs {
			_ = codec.NewDecoder(bytes.NewReader(msg[1:]), &codec.MsgpackHandle{}).Decode(&aliveMessage{})
		}
		if checkStream(b, false) == nil {
			d, h := codec.NewDecoder(bytes.NewReader(b[1:]), &codec.MsgpackHandle{}), pushPullHeader{}
			require.NoError(t, d.Decode(&h))
			require.True(t, h.Nodes >= 0 && h.Nodes <= MaxMembers && h.UserStateLen == 0)
			for range h.Nodes {
				if d.Decode(&aliveMessage{}) != nil {
					break
				}
			}
		}
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64((2+len(msgs))<<20))
	})
}
