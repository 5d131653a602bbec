package gossip

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// memberlist knows one address for each member, and refuses another one while the member is alive. So a member advertises the lowest
// address of its host name, and announces the others in its metadata, which may change at any time. Peers try all of them (dial.Book).

const (
	// The advertised name is resolved every addressCheckInterval, and an address counts as removed after addressMissThreshold
	// misses in a row. DNS returns only a varying subset of a large cloud load balancer's addresses.
	addressCheckInterval = 30 * time.Second
	addressMissThreshold = 10

	// maxOthersV4 and maxOthersV6 bound the further addresses of a member. They take 54 bytes of maxMeta.
	maxOthersV4, maxOthersV6 = 4, 2
)

// ownAddrs are the addresses of this member. Only followAddresses changes them.
type ownAddrs struct {
	advertised netip.AddrPort
	public     bool                   // otherwise advertised is a fallback
	misses     map[netip.AddrPort]int // for each address of the name, how many lookups in a row have lacked it
	meta       atomic.Pointer[[]byte] // read by memberlist
}

func newOwnAddrs(advertised netip.AddrPort, resolved []netip.AddrPort) *ownAddrs {
	own := &ownAddrs{advertised: advertised, misses: map[netip.AddrPort]int{}}
	own.meta.Store(new([]byte))
	own.update(resolved)
	return own
}

// update records the result of a lookup, and reports whether the metadata has changed.
func (o *ownAddrs) update(resolved []netip.AddrPort) (changed bool) {
	for addr := range o.misses {
		o.misses[addr]++
	}
	for _, addr := range resolved {
		o.misses[addr] = 0
	}
	o.public = o.public || slices.Contains(resolved, o.advertised)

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
	return !bytes.Equal(meta, *o.meta.Swap(&meta))
}

// isObsolete reports whether the name no longer has the advertised address, or has never had it.
func (o *ownAddrs) isObsolete() bool {
	_, listed := o.misses[o.advertised]
	return !listed
}

// selectOthers returns the first candidates of each family that a member may announce beside its advertised address. Their order
// does not depend on that of the candidates: the lowest address of the other family comes first, in case a whole family is lost.
func selectOthers(advertised netip.AddrPort, candidates []netip.AddrPort) []netip.AddrPort {
	var v4, v6 []netip.AddrPort
	for _, addr := range candidates {
		switch {
		case !validOtherAddr(advertised, addr), slices.Contains(v4, addr), slices.Contains(v6, addr):
		case addr.Addr().Is4() && len(v4) < maxOthersV4:
			v4 = append(v4, addr)
		case addr.Addr().Is6() && len(v6) < maxOthersV6:
			v6 = append(v6, addr)
		}
	}
	slices.SortFunc(v4, netip.AddrPort.Compare)
	slices.SortFunc(v6, netip.AddrPort.Compare)

	same, other := v4, v6
	if advertised.Addr().Is6() {
		same, other = v6, v4
	}
	first := min(1, len(other))
	return slices.Concat(other[:first], same, other[first:])
}

// validOtherAddr reports whether a member may announce a further address. It must not point to the dialer's own machine or link,
// unless the whole clusterset runs on loopback.
func validOtherAddr(advertised, addr netip.AddrPort) bool {
	if addr == advertised || addr.Port() != advertised.Port() || !validMemberAddr(addr) {
		return false
	}
	return addr.Addr().IsGlobalUnicast() || addr.Addr().IsLoopback() && advertised.Addr().IsLoopback()
}

// encodeMeta returns a member's metadata: each IP address, after a byte with its length.
func encodeMeta(others []netip.AddrPort) (meta []byte) {
	for _, addr := range others {
		ip := addr.Addr().AsSlice()
		meta = append(append(meta, byte(len(ip))), ip...)
	}
	return meta
}

// decodeMeta returns the valid addresses in a member's metadata. It skips entries of other lengths, which a later version may add.
func decodeMeta(advertised netip.AddrPort, meta []byte) []netip.AddrPort {
	var all []netip.AddrPort
	for len(meta) > 0 && int(meta[0]) < len(meta) {
		end := 1 + int(meta[0])
		ip, _ := netip.AddrFromSlice(meta[1:end]) // the zero value is not valid
		all = append(all, netip.AddrPortFrom(ip, advertised.Port()))
		meta = meta[end:]
	}
	return selectOthers(advertised, all)
}

// resolveAdvertise resolves the advertised host, and prefers IPv4. It retries, because DNS and load balancers may start
// later. Until a public address exists, it returns a fallback address if there is one. It returns nil if ctx ends first.
func (p *Pool) resolveAdvertise(ctx context.Context) *ownAddrs {
	for failures := 0; ; failures++ {
		address, addrs, err := p.lookupAdvertise(ctx)
		if err == nil {
			addr := slices.MinFunc(addrs, netip.AddrPort.Compare) // IPv4 sorts before IPv6
			p.log.Info("gossip started", "advertise", addr.String())
			return newOwnAddrs(addr, addrs)
		}

		p.log.Warn("no address to advertise yet: remote clusters cannot reach this watcher", "address", address, "error", err)
		if addr, ok := p.fallbackAddress(ctx); ok {
			p.log.Info("gossip started without a public address", "advertise", addr.String())
			return newOwnAddrs(addr, nil)
		}
		if !backoff.Sleep(ctx, jitter(backoff.Delay(firstRetry, rejoinInterval, failures))) {
			return nil
		}
	}
}

// fallbackAddress returns the last public address, or else the seed address that points to this member. The latter
// suffices within the local cluster. Remote watchers reply over connections that we open.
func (p *Pool) fallbackAddress(ctx context.Context) (own netip.AddrPort, ok bool) {
	if last := p.cfg.Memory.publicAddr; last.IsValid() {
		return last, true
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	var all sync.WaitGroup
	found := make(chan netip.AddrPort, 1)
	for _, s := range *p.seeds.Load() {
		all.Go(func() {
			addrs, _ := p.resolve(ctx, s.hostport, resolveTimeout)
			for _, addr := range addrs {
				conn, err := p.cfg.Transport.Dial(ctx, Peer{Addr: addr.String()})
				if err == nil {
					_ = conn.Close() // another member
				} else if errors.Is(err, ErrSelf) {
					trySend(found, addr)
					cancel()
				}
			}
		})
	}
	all.Wait()
	close(found)
	own, ok = <-found
	return own, ok
}

// lookupAdvertise returns the advertised host:port and its addresses.
func (p *Pool) lookupAdvertise(ctx context.Context) (address string, addrs []netip.AddrPort, err error) {
	address = p.cfg.Advertise
	if address == "" {
		finding, cancel := context.WithTimeout(ctx, resolveTimeout)
		defer cancel()
		address, err = p.cfg.FindAddress(finding)
	}
	if err == nil {
		addrs, err = p.resolve(ctx, address, resolveTimeout)
	}
	return address, addrs, err
}

// followAddresses announces changes of this member's further addresses. It returns when ctx ends, or when the advertised address
// is obsolete, for example because the load balancer was replaced: watchers of older versions dial no other.
func (p *Pool) followAddresses(ctx context.Context, own *ownAddrs) {
	for {
		wait := addressCheckInterval
		if !own.public {
			wait = rejoinInterval
		}
		if !backoff.Sleep(ctx, jitter(wait)) {
			return
		}

		address, addrs, err := p.lookupAdvertise(ctx)
		if err != nil {
			continue // the addresses may still be right
		}
		changed := own.update(addrs)
		if own.isObsolete() {
			p.log.Warn("this watcher's address has changed", "address", address, "before", own.advertised.String())
			return
		}
		if changed {
			_ = p.list.UpdateNode(time.Millisecond) // only the wait times out: the update stays queued
		}
	}
}
