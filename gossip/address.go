package gossip

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"
)

// memberlist knows one address for each member, and refuses another one while the member is alive. So a member
// advertises the lowest address of its host name. It announces its further addresses, the "others", in its metadata,
// which may change at any time. Peers try all of them (dial.Book).

// The limits for a member's further addresses. Together they take 54 bytes of maxMeta.
const (
	maxOthersV4 = 4
	maxOthersV6 = 2
)

// ownAddrs are the addresses of this member. Only followAddresses changes them.
type ownAddrs struct {
	advertised netip.AddrPort
	isPublic   bool                   // the host name has resolved to advertised; if not, advertised is a fallback
	misses     map[netip.AddrPort]int // for each address of the name, how many lookups in a row have lacked it
	meta       atomic.Pointer[[]byte] // the encoded further addresses, which memberlist reads
}

func newOwnAddrs(advertised netip.AddrPort, resolved []netip.AddrPort) *ownAddrs {
	own := &ownAddrs{advertised: advertised, misses: map[netip.AddrPort]int{}}
	own.meta.Store(new([]byte))
	own.update(resolved)
	return own
}

// update records the result of a lookup of the host name, and reports whether the metadata has changed.
func (o *ownAddrs) update(resolved []netip.AddrPort) (changed bool) {
	for addr := range o.misses {
		o.misses[addr]++
	}
	for _, addr := range resolved {
		o.misses[addr] = 0
	}
	o.isPublic = o.isPublic || slices.Contains(resolved, o.advertised)

	// If there are too many addresses, prefer those that were seen most recently.
	var recent []netip.AddrPort
	for addr, misses := range o.misses {
		if misses < addressMissThreshold {
			recent = append(recent, addr)
		} else {
			delete(o.misses, addr)
		}
	}
	slices.SortFunc(recent, func(a, b netip.AddrPort) int { return cmp.Or(o.misses[a]-o.misses[b], a.Compare(b)) })

	meta := encodeMeta(selectOthers(o.advertised, recent))
	previous := o.meta.Swap(&meta)
	return !bytes.Equal(meta, *previous)
}

// isObsolete reports whether the name no longer has the advertised address, or has never had it.
func (o *ownAddrs) isObsolete() bool {
	_, listed := o.misses[o.advertised]
	return !listed
}

// selectOthers returns the first candidates of each family that a member may announce beside its advertised address.
// Their order does not depend on that of the candidates: the lowest address of the other family comes first, in case a
// whole family is lost.
func selectOthers(advertised netip.AddrPort, candidates []netip.AddrPort) []netip.AddrPort {
	var v4, v6 []netip.AddrPort
	for _, addr := range candidates {
		switch {
		case !validOtherAddr(advertised, addr), slices.Contains(v4, addr), slices.Contains(v6, addr):
			continue
		case addr.Addr().Is4() && len(v4) < maxOthersV4:
			v4 = append(v4, addr)
		case addr.Addr().Is6() && len(v6) < maxOthersV6:
			v6 = append(v6, addr)
		}
	}
	slices.SortFunc(v4, netip.AddrPort.Compare)
	slices.SortFunc(v6, netip.AddrPort.Compare)

	sameFamily, otherFamily := v4, v6
	if advertised.Addr().Is6() {
		sameFamily, otherFamily = v6, v4
	}
	first := min(1, len(otherFamily))
	return slices.Concat(otherFamily[:first], sameFamily, otherFamily[first:])
}

// validOtherAddr reports whether a member may announce a further address. It must not point to the dialer's own machine
// or link, unless the whole clusterset runs on loopback.
func validOtherAddr(advertised, addr netip.AddrPort) bool {
	if addr == advertised || addr.Port() != advertised.Port() || !validMemberAddr(addr) {
		return false
	}

	runsOnLoopback := addr.Addr().IsLoopback() && advertised.Addr().IsLoopback()
	return addr.Addr().IsGlobalUnicast() || runsOnLoopback
}

// encodeMeta returns a member's metadata: each IP address, after a byte with its length.
func encodeMeta(others []netip.AddrPort) (meta []byte) {
	for _, addr := range others {
		ip := addr.Addr().AsSlice()
		meta = append(meta, byte(len(ip)))
		meta = append(meta, ip...)
	}
	return meta
}

// decodeMeta returns the valid addresses in a member's metadata. It skips entries of other lengths, which a later
// version may add.
func decodeMeta(advertised netip.AddrPort, meta []byte) []netip.AddrPort {
	var all []netip.AddrPort
	for len(meta) > 0 && int(meta[0]) < len(meta) {
		end := 1 + int(meta[0])
		ip, _ := netip.AddrFromSlice(meta[1:end]) // selectOthers drops the zero value
		all = append(all, netip.AddrPortFrom(ip, advertised.Port()))
		meta = meta[end:]
	}
	return selectOthers(advertised, all)
}
