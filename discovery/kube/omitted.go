package kube

import (
	"maps"

	"github.com/isthmus-dns/isthmus/discovery"
)

// omissions are the records that the source has built, and the publisher leaves out. They are immutable.
type omissions struct {
	services map[discovery.Key]bool
	hosts    map[discovery.HostKey]bool
}

// SetOmitted replaces the records that exceed the publisher's budget. Their owners get an Event. It doesn't wait.
func (s *Source) SetOmitted(services []discovery.Key, hosts []discovery.HostKey) {
	w, now := s.controller, &omissions{setOf(services), setOf(hosts)}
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
	if !maps.Equal(before.hosts, now.hosts) {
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

// omittedHosts returns the names of an object that the publisher leaves out.
func (w *controller) omittedHosts(e *entrance) (names []string) {
	omitted := w.omitted.Load().hosts
	for _, record := range e.Hosts {
		if omitted[record.Key()] {
			names = append(names, record.Name)
		}
	}
	return names
}
