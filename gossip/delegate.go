package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/hashicorp/memberlist"

	"github.com/isthmus-dns/isthmus/pkg/loop"
)

const (
	// maxMeta bounds a member's metadata, which has its alternate addresses. Do not raise it: peers refuse a
	// member that has more.
	maxMeta = 64

	// protocol is memberlist's protocol version that all members speak. 2 is its
	// default and says that versions up to 5 are understood.
	protocol = memberlist.ProtocolVersion2Compatible

	// delegateProtocol is the version of the messages that members of this package
	// send one another.
	delegateProtocol = 1
)

// delegate applies memberlist's events to the roster, our own member list, and vetoes invalid members. memberlist
// usually calls it with its lock held, so it must not call memberlist.
type delegate struct {
	pool       *Pool
	packetsCtx context.Context // ends after we have left the pool
}

// NotifyJoin notes a new member.
func (d *delegate) NotifyJoin(n *memberlist.Node) {
	d.pool.cfg.Logger.Info("member joined", "member", n.Name, "addr", nodeAddr(n).String())
	d.pool.roster.join(n.Name, nodeAddr(n))
	d.NotifyUpdate(n)
	loop.Notify(d.pool.membersChanged)
}

// NotifyLeave notes that a member died or left.
func (d *delegate) NotifyLeave(n *memberlist.Node) {
	if d.packetsCtx.Err() != nil {
		return // memberlist keeps reporting deaths after its shutdown
	}

	d.pool.cfg.Logger.Info("member died or left", "member", n.Name)
	d.pool.roster.leave(n.Name)
	loop.Notify(d.pool.membersChanged)
}

// NotifyUpdate notes the addresses that a member has beside its advertised one.
func (d *delegate) NotifyUpdate(n *memberlist.Node) {
	d.pool.roster.setAlternates(n.Name, decodeMeta(nodeAddr(n), n.Meta))
}

// NotifyAlive refuses invalid members. Connections are authenticated, but the member lists that they carry are not.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	err := d.checkMember(n)
	if err != nil {
		d.pool.metrics.refused.WithLabelValues("member").Inc()
	}
	return err
}

// checkMember returns why a member may not be in the pool, or nil.
func (d *delegate) checkMember(n *memberlist.Node) error {
	if _, _, err := SplitName(n.Name); err != nil {
		return err
	}
	if d.pool.cfg.LocalOnly && ClusterOf(n.Name) != ClusterOf(d.pool.cfg.Name) {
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

	if !d.pool.roster.admit(n.Name) {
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

// metadata is a memberlist.Delegate that only supplies this member's alternate addresses. The Handler's messages bypass
// memberlist, which would send each a dozen times, and up to 200 ms later.
type metadata struct{ own *ownAddrs }

func (m metadata) NodeMeta(int) []byte { return *m.own.meta.Load() }

func (metadata) NotifyMsg([]byte) {}

func (metadata) GetBroadcasts(int, int) [][]byte { return nil }

func (metadata) LocalState(bool) []byte { return nil }

func (metadata) MergeRemoteState([]byte, bool) {}
