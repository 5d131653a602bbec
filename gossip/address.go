package gossip

import (
	"bytes"
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
)

// A member's host name may resolve to several addresses. But memberlist knows only one address for each member, and
// refuses another one while the member is alive. So a member advertises the lowest address, and announces the rest as
// alternates in its memberlist metadata, which may change at any time. Peers try all of them.

// addressMissThreshold is how many lookups in a row must lack an address before it counts as removed. DNS returns only
// a varying subset of a large cloud load balancer's addresses.
const addressMissThreshold = 10

// The limits for a member's alternate addresses. Together they take 54 of the 64 bytes that metadata may have.
const (
	maxAlternatesV4 = 4
	maxAlternatesV6 = 2
)

// ownAddrs tracks the addresses of this member's host name. Only meta is safe for concurrent use.
type ownAddrs struct {
	advertised netip.AddrPort
	isPublic   bool                   // a lookup has returned the advertised address, so it is not just a fallback
	misses     map[netip.AddrPort]int // for each address of the name, how many lookups in a row have lacked it
	meta       atomic.Pointer[[]byte] // the encoded alternate addresses, which memberlist reads
}

func newOwnAddrs(advertised netip.AddrPort, resolved []netip.AddrPort) *ownAddrs {
	own := &ownAddrs{advertised: advertised, misses: map[netip.AddrPort]int{}}
	own.meta.Store(new([]byte))
	own.update(resolved)
	return own
}

// update records the result of a lookup of the host name, and reports whether the metadata has changed.
func (o *ownAddrs) update(resolved []netip.AddrPort) (changed bool) {
	o.countMisses(resolved)
	o.isPublic = o.isPublic || slices.Contains(resolved, o.advertised)

	// If there are too many addresses, prefer those that were seen most recently.
	recentFirst := slices.SortedFunc(maps.Keys(o.misses), func(a, b netip.AddrPort) int {
		return cmp.Or(cmp.Compare(o.misses[a], o.misses[b]), a.Compare(b))
	})

	meta := encodeMeta(selectAlternates(o.advertised, recentFirst))
	previous := o.meta.Swap(&meta)
	return !bytes.Equal(meta, *previous)
}

// countMisses counts a miss for each known address that a lookup lacks, and forgets those with too many misses.
func (o *ownAddrs) countMisses(resolved []netip.AddrPort) {
	for addr := range o.misses {
		o.misses[addr]++
	}
	for _, addr := range resolved {
		o.misses[addr] = 0
	}
	maps.DeleteFunc(o.misses, func(_ netip.AddrPort, misses int) bool { return misses >= addressMissThreshold })
}

// isObsolete reports whether the name no longer has the advertised address, or has never had it.
func (o *ownAddrs) isObsolete() bool {
	_, listed := o.misses[o.advertised]
	return !listed
}

// selectAlternates takes the first valid candidates of each IP family, up to the limits. It sorts them, so that the
// metadata does not change with the order of a DNS response.
func selectAlternates(advertised netip.AddrPort, candidates []netip.AddrPort) []netip.AddrPort {
	var v4, v6 []netip.AddrPort
	for _, addr := range candidates {
		switch {
		case !validAlternate(advertised, addr), slices.Contains(v4, addr), slices.Contains(v6, addr):
			continue
		case addr.Addr().Is4() && len(v4) < maxAlternatesV4:
			v4 = append(v4, addr)
		case addr.Addr().Is6() && len(v6) < maxAlternatesV6:
			v6 = append(v6, addr)
		}
	}
	slices.SortFunc(v4, netip.AddrPort.Compare)
	slices.SortFunc(v6, netip.AddrPort.Compare)

	sameFamily, otherFamily := v4, v6
	if advertised.Addr().Is6() {
		sameFamily, otherFamily = v6, v4
	}
	if len(otherFamily) == 0 {
		return sameFamily
	}

	// One address of the other family comes first, in case the advertised address's whole family is unreachable.
	return slices.Concat(otherFamily[:1], sameFamily, otherFamily[1:])
}

// validAlternate reports whether a member may announce an alternate address. It must not point to the dialer's own
// machine or link, unless the whole clusterset runs on loopback.
func validAlternate(advertised, addr netip.AddrPort) bool {
	if addr == advertised || addr.Port() != advertised.Port() || !validMemberAddr(addr) {
		return false
	}

	runsOnLoopback := addr.Addr().IsLoopback() && advertised.Addr().IsLoopback()
	return addr.Addr().IsGlobalUnicast() || runsOnLoopback
}

// encodeMeta returns a member's metadata: each IP address, after a byte with its length.
func encodeMeta(alternates []netip.AddrPort) (meta []byte) {
	for _, addr := range alternates {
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
		ip, _ := netip.AddrFromSlice(meta[1:end]) // selectAlternates drops the zero value
		all = append(all, netip.AddrPortFrom(ip, advertised.Port()))
		meta = meta[end:]
	}
	return selectAlternates(advertised, all)
}
