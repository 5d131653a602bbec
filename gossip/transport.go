package gossip

import (
	"context"
	"errors"
	"net"
	"time"
)

// MaxPacket is the largest packet that a Transport must carry and may deliver,
// in bytes. memberlist's packets have up to packetBudget bytes and a checksum.
const MaxPacket = 9 << 10

// ErrSelf is wrapped by a Transport's dial error if an address points to the dialer itself. This is normal: the
// watchers of a cluster often share a seed list or an address.
var ErrSelf = errors.New("address points to this member")

// Peer is the destination of a packet or a connection.
type Peer struct {
	Name string // "" while only a seed's address is known
	Addr string // IP:port, as the member advertises it
}

// Packet is a received packet. The receiver owns Buf.
type Packet struct {
	Buf    []byte
	From   net.Addr
	Sender string    // the member's name, as the Transport has authenticated it
	At     time.Time // when it arrived: memberlist measures round-trip times
}

// Transport is the network that a pool needs. All methods may be called
// concurrently. It is started before the pool and stopped after it.
type Transport interface {
	// WritePacket sends a packet of at most MaxPacket bytes, best effort. It must
	// not block: a packet that can't leave is dropped. The caller does not touch
	// b afterwards. The result is the time at which the packet left, as far as that is known.
	WritePacket(b []byte, to Peer) (time.Time, error)

	// Dial opens a stream to a peer until ctx ends. If the peer's name is known,
	// no other member may answer.
	Dial(ctx context.Context, to Peer) (net.Conn, error)

	// Packets and Streams deliver what peers send. They are never closed.
	Packets() <-chan Packet
	Streams() <-chan net.Conn
}
