package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// adapter presents the Transport to memberlist, and validates all input first (gate.go).
type adapter struct {
	*Pool
	packetsUntil context.Context // ends after we have left the pool
	streamsUntil context.Context // ends earlier, so that a stuck push/pull does not delay leaving
	own          *ownAddrs
	limits       map[byte]*limit.Rate[string]

	packets chan *memberlist.Packet
	streams chan net.Conn
}

var _ memberlist.NodeAwareTransport = (*adapter)(nil)

// packetBuffer is the queue length for memberlist's reader, which only dispatches packets.
const packetBuffer = 64

// FinalAdvertiseAddr returns the address that was resolved when Run started.
func (a *adapter) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return a.own.advertised.Addr().AsSlice(), int(a.own.advertised.Port()), nil
}

// WriteToAddress sends a packet to the member's address in the roster, so that a requester cannot redirect replies.
// Errors are only counted: memberlist would not suspect a member if it knew that the probe was never sent.
func (a *adapter) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	addr, ok := a.roster.addr(to.Name)
	if !ok {
		a.metrics.dropped.WithLabelValues(dropUnknownPeer).Inc()
		return time.Now(), nil
	}
	at, err := a.cfg.Transport.WritePacket(b, Peer{Name: to.Name, Addr: addr.String()})
	if err != nil {
		a.metrics.dropped.WithLabelValues(dropTransport).Inc()
		return time.Now(), nil
	}
	return at, nil
}

// WriteTo is for transports without names. memberlist does not call it.
func (a *adapter) WriteTo(b []byte, addr string) (time.Time, error) {
	return a.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// DialAddressTimeout opens a stream for a push/pull.
func (a *adapter) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(a.streamsUntil, timeout)
	defer cancel()
	conn, err := a.cfg.Transport.Dial(ctx, Peer{Name: to.Name, Addr: to.Addr})
	if err != nil {
		for dialError, target := range a.joining.Range {
			if target == path.Join(to.Name, to.Addr) {
				dialError.(*atomic.Pointer[error]).Store(&err)
			}
		}
		return nil, err
	}
	return a.newStream(conn, true), nil
}

// DialTimeout is DialAddressTimeout without a name.
func (a *adapter) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return a.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// PacketCh delivers single messages to memberlist.
func (a *adapter) PacketCh() <-chan *memberlist.Packet { return a.packets }

// StreamCh delivers streams to memberlist.
func (a *adapter) StreamCh() <-chan net.Conn { return a.streams }

// Shutdown does nothing: the streams are closed already, and the caller owns the Transport.
func (a *adapter) Shutdown() error { return nil }

// receivePackets dispatches packets until the pool stops: user messages to the Handler, the rest to memberlist.
func (a *adapter) receivePackets() {
	for {
		select {
		case <-a.packetsUntil.Done():
			return
		case pkt := <-a.cfg.Transport.Packets():
			if a.roster.markSeen(pkt.Sender) {
				wake.Notify(a.changed)
			}
			if len(pkt.Buf) > 0 && pkt.Buf[0] == typeUser {
				a.metrics.received.Inc()
				if !trySend(a.messages, pkt) {
					a.metrics.dropped.WithLabelValues(dropQueueFull).Inc()
				}
				continue
			}
			a.filterPacket(pkt)
		}
	}
}

// filterPacket passes a packet's messages to memberlist if they are well-formed and within the rate limits of the
// sender's cluster.
func (a *adapter) filterPacket(pkt Packet) {
	msgs, err := splitPacket(pkt.Buf)
	if err != nil {
		a.metrics.refused.WithLabelValues(err.Error()).Inc()
		return
	}
	for _, msg := range msgs {
		if !a.limits[msg[0]].Allow(ClusterOf(pkt.Sender)) {
			a.metrics.dropped.WithLabelValues(dropRate).Inc()
			continue
		}
		select {
		case <-a.packetsUntil.Done():
			return
		case a.packets <- &memberlist.Packet{Buf: msg, From: pkt.From, Timestamp: pkt.At}:
		}
	}
}

// receiveStreams passes inbound streams to memberlist until the pool stops.
func (a *adapter) receiveStreams() {
	for {
		select {
		case <-a.packetsUntil.Done():
			return
		case conn := <-a.cfg.Transport.Streams():
			s := a.newStream(conn, false)
			select {
			case <-a.packetsUntil.Done():
				_ = s.Close()
				return
			case a.streams <- s:
			}
		}
	}
}

// newLimits returns the rate limit for each message type. Limits apply per cluster, because a cluster can have any
// number of members, and a packet contains up to 255 messages.
func newLimits() map[byte]*limit.Rate[string] {
	// An ack piggybacks memberlist's broadcasts, each of which is sent only a few times, so a ping flood would starve
	// other members of updates. Three watchers send 1.5 pings a second in the smallest pool, and as many indirect ones.
	pings := limit.NewRate[string](10, 50)
	// We probe about once every two seconds.
	answers := limit.NewRate[string](50, 500)
	// Every member relays suspect and dead messages, and their refutations. A well-behaved member reports a death once.
	// When a third of 3,000 members vanish at once, a packet reports at most 200.
	accusations := limit.NewRate[string](20, 200)
	// A new alive message is relayed once. When a partition heals, 1,500 of them arrive from all sides.
	claims := limit.NewRate[string](100, 2000)
	return map[byte]*limit.Rate[string]{
		typePing: pings, typeIndirectPing: pings, typeAck: answers, typeNack: answers,
		typeSuspect: accusations, typeDead: accusations, typeAlive: claims,
	}
}

const (
	// maxMeta bounds a member's metadata, which has its further addresses. Do not raise it: all released versions refuse a member
	// that has more.
	maxMeta = 64

	// protocol is memberlist's protocol version that all members speak. 2 is its
	// default and says that versions up to 5 are understood.
	protocol = memberlist.ProtocolVersion2Compatible

	// delegateProtocol is the version of the messages that members of this package
	// send one another.
	delegateProtocol = 1
)

// metadata gives memberlist this member's further addresses, and nothing else: memberlist would send each message a dozen times,
// and up to 200 ms later.
type metadata struct{ own *ownAddrs }

func (m metadata) NodeMeta(int) []byte           { return *m.own.meta.Load() }
func (metadata) NotifyMsg([]byte)                {}
func (metadata) GetBroadcasts(int, int) [][]byte { return nil }
func (metadata) LocalState(bool) []byte          { return nil }
func (metadata) MergeRemoteState([]byte, bool)   {}

// delegate receives membership events. memberlist usually calls it with its lock held, so it must not call memberlist.
type delegate struct {
	*Pool
	until context.Context // memberlist keeps reporting deaths after shutdown
}

// NotifyJoin notes a new member.
func (d *delegate) NotifyJoin(n *memberlist.Node) {
	d.cfg.Logger.Info("member joined", "member", n.Name, "addr", nodeAddr(n).String())
	d.roster.join(n.Name, nodeAddr(n))
	d.NotifyUpdate(n)
	wake.Notify(d.changed)
}

// NotifyLeave notes that a member died or left.
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	if d.until.Err() != nil {
		return
	}
	d.cfg.Logger.Info("member died or left", "member", n.Name)
	d.roster.leave(n.Name)
	wake.Notify(d.changed)
}

// NotifyUpdate notes a member's further addresses.
func (d *delegate) NotifyUpdate(n *memberlist.Node) {
	d.roster.setOthers(n.Name, decodeMeta(nodeAddr(n), n.Meta))
}

// NotifyAlive refuses invalid members. Connections are authenticated, but the member lists that they carry are not.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	err := d.check(n)
	if err != nil {
		d.metrics.refused.WithLabelValues("member").Inc()
	}
	return err
}

func (d *delegate) check(n *memberlist.Node) error {
	if _, _, err := SplitName(n.Name); err != nil {
		return err
	}
	if d.cfg.LocalOnly && ClusterOf(n.Name) != ClusterOf(d.cfg.Name) {
		return errors.New("member of a remote cluster")
	}
	if len(n.Meta) > maxMeta {
		return fmt.Errorf("metadata of %d bytes, at most %d are allowed", len(n.Meta), maxMeta)
	}
	if !validMemberAddr(nodeAddr(n)) {
		return errors.New("invalid member address")
	}
	// One member with other versions would make memberlist refuse every push/pull
	// of every member (verifyProtocol in state.go).
	if n.PMin > protocol || n.PMax < protocol || n.PCur != protocol {
		return fmt.Errorf("protocol version %d (%d to %d), want %d", n.PCur, n.PMin, n.PMax, protocol)
	}
	if n.DMin > delegateProtocol || n.DMax < delegateProtocol || n.DCur != delegateProtocol {
		return fmt.Errorf("delegate version %d (%d to %d), want %d", n.DCur, n.DMin, n.DMax, delegateProtocol)
	}
	if !d.roster.admit(n.Name) {
		return errors.New("member limit of the pool or of this cluster reached")
	}
	return nil
}

// nodeAddr returns a member's address, the zero value if it has none. An IPv4
// address must have four bytes, because memberlist compares bytes.
func nodeAddr(n *memberlist.Node) netip.AddrPort {
	ip, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(ip, n.Port)
}

// validMemberAddr reports whether a member may advertise an address.
func validMemberAddr(a netip.AddrPort) bool {
	ip := a.Addr()
	return ip.IsValid() && !ip.Is4In6() && ip.Zone() == "" && !ip.IsUnspecified() && !ip.IsMulticast() && a.Port() != 0
}
