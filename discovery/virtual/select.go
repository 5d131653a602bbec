package virtual

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/routing/shareip"
)

// scanInterval is how often the whole table is scanned while services lack a virtual IP, or ports are closed. The number of
// those services may be that old. A million services take a second.
const scanInterval = 30 * time.Second

// cursor says how far the table has been examined.
type cursor struct {
	mark    uint64 // of the last change that was seen
	missing int    // services that have no virtual IP because of the limit
	scan    fullScan
}

// fullScan is the last scan of the whole table. The zero value requests another one.
type fullScan struct {
	settings settings
	at       time.Time
	mark     uint64
}

// settings affect the selection of all services. While they stay the same, only changed services are examined.
type settings struct {
	viewer      *discovery.Viewer
	limit       int
	closedPorts string
	perCluster  string
	hasTunnel   bool
}

// selection is the state of selectServices.
type selection struct {
	demand
	cursor
	previous, selected map[discovery.Key]vip
	// names has the owner of each object name. A service can be named so that its objects have the names of another one's, and
	// its slices would then join that Service.
	names map[string]discovery.Key
}

// selectServices returns the services that should have a virtual IP, each with its previous state. The limit never removes one that exists.
func selectServices(w *World, found *inventory, previous map[discovery.Key]vip, from cursor) (map[discovery.Key]vip, cursor) {
	s := &selection{demand{w, w.Gateways.ClosedPorts()}, from, previous, map[discovery.Key]vip{}, map[string]discovery.Key{}}
	for _, service := range found.admitted {
		if !found.services[service].Standard {
			s.claimName(service)
		}
	}
	for _, service := range found.admitted {
		s.keep(service)
	}
	for service := range previous { // some are being created
		if len(s.selected) < w.Limit {
			s.keep(service)
		} else if _, kept := s.selected[service]; !kept {
			s.scan = fullScan{} // it is missing now
		}
	}
	for _, key := range slices.Sorted(maps.Keys(w.Imported)) {
		if _, has := s.selected[key]; !has && len(s.selected) < w.Limit {
			s.keep(key)
		}
	}
	var parts []discovery.Key // after all services
	for e := range s.candidates() {
		parts = append(parts, w.parts(e)...)
		if s.wants(e, false) {
			s.add(e.Key)
		}
	}
	slices.Sort(parts)
	for _, part := range parts {
		s.add(part)
	}
	s.addShareIPs()
	return s.selected, s.cursor
}

func (s *selection) claimName(service discovery.Key) bool {
	name := Name(service)
	s.names[name] = cmp.Or(s.names[name], service)
	return s.names[name] == service
}

// keep selects a service that has a virtual IP, if it still needs one.
func (s *selection) keep(service discovery.Key) {
	if s.isImported(service) && s.claimName(service) {
		s.selected[service] = s.previous[service]
		return
	}
	e := s.entry(service)
	if e == nil || !s.wants(e, true) || !s.claimName(service) {
		return
	}
	if s.isIdle(service, e) {
		// It may be used again. Until then, others may need the slot more.
		if _, was := s.previous[service]; s.missing > 0 || s.previous != nil && !was {
			s.scan = fullScan{}
			return
		}
	}
	s.selected[service] = s.previous[service]
}

// isIdle reports whether a virtual IP is that of a member whose Pod is gone, or a share IP that DNS no longer returns.
func (s *selection) isIdle(key discovery.Key, e *discovery.Entry) bool {
	if cluster, _ := shareip.SplitKey(key); cluster != "" {
		return !s.isDrawn(cluster, e)
	}
	member := e.Candidates[0].Service
	return key != member.Key() && member.Total() == 0
}

// add selects a service if the limit allows it.
func (s *selection) add(service discovery.Key) {
	switch _, has := s.selected[service]; {
	case has:
	case len(s.selected) >= s.Limit:
		s.missing++
	case s.claimName(service):
		s.selected[service] = vip{}
	}
}

// candidates advances the cursor, and returns the services that may newly need a virtual IP. If those are all, it resets missing.
func (s *selection) candidates() iter.Seq[*discovery.Entry] {
	changed, mark, known := s.Table.ChangedSince(s.mark)
	s.mark = mark
	now := settings{s.Viewer, s.Limit, fmt.Sprint(s.closedPorts), fmt.Sprint(s.PerCluster), s.hasTunnel()}
	// Where ports are closed, it matters which clusters get clients. That also depends on their gateways.
	outdated := (s.missing > 0 || len(s.closedPorts) > 0) && mark != s.scan.mark && s.Now.Sub(s.scan.at) >= scanInterval
	if !known || now != s.scan.settings || outdated || s.missing > 0 && len(s.selected) < s.Limit {
		s.scan, s.missing = fullScan{now, s.Now, mark}, 0
		return s.Table.Scan
	}
	if s.missing > 0 { // the limit is reached, and they may be counted already
		changed = nil
	}
	return func(yield func(*discovery.Entry) bool) { s.Table.Visit(changed, yield) }
}
