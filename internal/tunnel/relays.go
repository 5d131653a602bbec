package tunnel

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/pkg/lookup"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay"
)

// relays implements proxy.Relays. The local cluster's record says whether it is a relay, private or neither, so that can change
// without a restart of the tunnel.
type relays struct {
	*relay.Server
	routes Routes
	client *relay.Client
}

func (relays) Protocol() string { return relay.Protocol }

func (r relays) Dial(ctx context.Context, to proxy.Peer) (net.Conn, error) {
	switch to.Via {
	case r.routes.Cluster:
		return r.Connect(ctx, to.Cluster)
	case to.Cluster:
		return r.client.Dial(ctx, to.Addr)
	}
	return r.client.Connect(ctx, relay.Hop{Relay: to.Via, Addr: to.Addr, Incarnation: r.routes.Table.IncarnationOf(to.Via)}, to.Cluster)
}

// dialWatchers connects to the first local watcher that accepts.
func dialWatchers(addrs []string) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) {
		if len(addrs) == 0 {
			return nil, errors.New("no address")
		}
		return dial.Race(ctx, len(addrs), time.Second, func(ctx context.Context, i int) (net.Conn, error) {
			return dial.Host(ctx, &net.Dialer{}, "tcp", addrs[i])
		})
	}
}

// siblingsTTL is how long a lookup of the siblings is used.
const siblingsTTL = time.Second

// siblings resolves the addresses of the tunnel's other replicas. It keeps the last ones while DNS fails.
type siblings struct {
	names []string // host:port
	port  net.Addr // ours

	mu       sync.Mutex
	addrs    []string
	resolved time.Time
}

func (s *siblings) get(ctx context.Context) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.resolved) < siblingsTTL {
		return s.addrs
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), siblingsTTL)
	defer cancel()
	var found []netip.AddrPort
	var failed error
	for _, name := range s.names {
		addrs, err := gossip.Resolve(ctx, lookup.System, name)
		// A Pod with two address families is one sibling.
		found = append(found, slices.DeleteFunc(slices.Clone(addrs), func(a netip.AddrPort) bool { return a.Addr().Is4() != addrs[0].Addr().Is4() })...)
		failed = errors.Join(failed, err)
	}
	if s.resolved = time.Now(); failed == nil || len(found) > 0 {
		s.addrs = nil
		for _, at := range slices.DeleteFunc(found, s.isSelf) {
			s.addrs = append(s.addrs, at.String())
		}
	}
	return s.addrs
}

func (s *siblings) isSelf(at netip.AddrPort) bool {
	port, ok := s.port.(*net.TCPAddr)
	if !ok || port.Port != int(at.Port()) {
		return false
	}
	own, _ := net.InterfaceAddrs() // without them, we only ask ourselves in vain
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(at.Addr().AsSlice()) && (port.IP.IsUnspecified() || port.IP.Equal(n.IP))
	})
}
