package kube

import (
	"maps"

	"github.com/isthmus-dns/isthmus/discovery"
)

// omissions are the records that the source has built, and the publisher leaves out. They are immutable.
type omissions struct {
	services  map[discovery.Key]bool
	hosts     map[discovery.HostKey]bool
	displaced map[discovery.HostKey]bool // the hosts whose space services have taken
}

// SetOmitted replaces the records that exceed the publisher's budget. displaced are those of the hosts whose space services have taken.
// The owners get an Event. It doesn't wait.
func (s *Source) SetOmitted(services []discovery.Key, hosts, displaced []discovery.HostKey) {
	w, now := s.controller, &omissions{setOf(services), setOf(hosts), setOf(displaced)}
	before := w.omitted.Swap(now)

	for service := range before.services {
		if !now.services[service] {
			w.enqueueRecord(service)
		}
	}
	for service := range now.services {
		if !before.services[service] {
			w.enqueueRecord(service)
		}
	}
	if !maps.Equal(before.hosts, now.hosts) || !maps.Equal(before.displaced, now.displaced) {
		w.queue.Add(hostsItem)
	}
}

func setOf[T comparable](all []T) map[T]bool {
	set := make(map[T]bool, len(all))
	for _, member := range all {
		set[member] = true
	}
	return set
}

// isOmitted reports whether the publisher leaves out a record, which may be nil.
func (w *controller) isOmitted(record *discovery.Service) bool {
	return record != nil && w.omitted.Load().services[record.Key()]
}

// omittedHosts returns the names of an object that the publisher leaves out, and whether services have taken the space of all.
func (w *controller) omittedHosts(e *entrance) (names []string, areDisplaced bool) {
	omitted := w.omitted.Load()
	areDisplaced = true
	for _, record := range e.Hosts {
		if omitted.hosts[record.Key()] {
			names = append(names, record.Name)
			areDisplaced = areDisplaced && omitted.displaced[record.Key()]
		}
	}
	return names, areDisplaced
}
