package tunnel

import (
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
)

// destination is a port of a service in one cluster.
type destination struct {
	port    proxy.Target // without a client
	cluster string
}

// standing is what routing says about a destination.
type standing struct {
	closeAfter time.Duration // 0: its connections stay
	selected   []string      // the clusters that get new connections instead
	since      time.Time
}

// leaveUnselected applies `closeAfter`: it resets the connections to clusters that routing no longer selects, so that their clients
// connect again. It gets the result of its last call.
func (p *Process) leaveUnselected(before map[destination]standing) map[destination]standing {
	r, now, all := p.listeners.router, time.Now(), map[destination]standing{}
	n := p.tunnel.ResetWhere(func(c proxy.Connection) bool {
		d := destination{c.Target, c.Cluster}
		d.port.Client = netip.AddrPort{}
		s, known := all[d]
		if !known {
			if s = r.standingOf(d); s.closeAfter > 0 && before[d].closeAfter > 0 {
				s.since = before[d].since
			}
			all[d] = s
		}
		if s.closeAfter == 0 {
			return false
		}
		// The jitter keeps the clients from connecting all at once. One that began later has just failed over, and gets its own time.
		wait := s.closeAfter + time.Duration(c.Began.UnixNano()/int64(time.Microsecond)%1000)*(s.closeAfter/2000)
		if now.Sub(s.since) < wait || now.Sub(c.Began) < wait {
			return false
		}
		// Only DNS points to the local cluster. A client that does not query again comes back here, and is not reset a second time.
		return slices.Contains(s.selected, p.tunnel.FirstChoice(c.Target)) || slices.Contains(s.selected, r.Viewer().Cluster) && c.Began.Sub(s.since) < s.closeAfter
	})
	if n > 0 {
		p.config.Logger.Info("connections reset: routing no longer selects their cluster", "connections", n)
	}
	return all
}

func (r router) standingOf(d destination) standing {
	closeAfter := r.decider.Policy(discovery.Key(d.port.Service)).CloseAfter()
	if closeAfter == 0 {
		return standing{}
	}
	if selected := r.selected(d.port); !slices.Contains(selected, d.cluster) {
		return standing{closeAfter, selected, time.Now()}
	}
	return standing{}
}
