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
	closeAfter  time.Duration // 0: its connections stay
	selected    []string      // the clusters that get new connections instead
	since       time.Time
	wasSelected bool // before that, while it had connections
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
			last, seen := before[d]
			if s = r.standingOf(d); last.closeAfter > 0 {
				s.since, s.wasSelected = last.since, last.wasSelected
			} else {
				s.wasSelected = seen
			}
			all[d] = s
		}
		if s.closeAfter == 0 || c.Pinned {
			return false
		}
		// The jitter keeps the clients from connecting all at once. One that began later has just failed over, and gets its own time.
		wait := s.closeAfter + time.Duration(c.Began.UnixNano()/int64(time.Microsecond)%1000)*(s.closeAfter/2000)
		if now.Sub(s.since) < wait || now.Sub(c.Began) < wait {
			return false
		}
		// A client that came here although routing said otherwise would come back after each reset: because the selected cluster
		// denies it, or because that is the local one, to which only DNS points.
		followedRouting := s.wasSelected && c.Began.Sub(s.since) < s.closeAfter
		return slices.Contains(s.selected, p.tunnel.FirstChoice(c.Target)) && (followedRouting || !c.DeniedElsewhere) ||
			slices.Contains(s.selected, r.Viewer().Cluster) && followedRouting
	})
	if n > 0 {
		p.config.Logger.Info("connections reset: routing no longer selects their cluster", "connections", n)
	}
	return all
}

func (r router) standingOf(d destination) standing {
	closeAfter := r.decider.CloseAfter(discovery.Key(d.port.Service))
	if closeAfter == 0 {
		return standing{}
	}
	if selected := r.selected(d.port); !slices.Contains(selected, d.cluster) {
		return standing{closeAfter: closeAfter, selected: selected, since: time.Now()}
	}
	return standing{}
}
