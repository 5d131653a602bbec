package kube

import (
	"maps"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/isthmus-dns/isthmus/discovery"
)

// A cluster has a budget for the total size of its records. The publisher omits the services and public host names that
// exceed it, and reports them back to the source. This file stores them, so that their owners get an Event.

// omissions are the records that the source has built, and the publisher leaves out. They are immutable.
type omissions struct {
	services  sets.Set[discovery.Key]
	hosts     sets.Set[discovery.HostKey]
	displaced sets.Set[discovery.HostKey] // the omitted hosts whose space has gone to services
}

// SetOmitted replaces the set of records that exceed the publisher's budget. displaced is the subset of hosts whose space has
// gone to services. SetOmitted does not block: it enqueues what has changed, and the owners get their Events later.
func (s *Source) SetOmitted(services []discovery.Key, hosts, displaced []discovery.HostKey) {
	c := s.controller
	now := &omissions{services: sets.New(services...), hosts: sets.New(hosts...), displaced: sets.New(displaced...)}
	before := c.omitted.Swap(now)

	for service := range before.services.SymmetricDifference(now.services) {
		c.enqueueRecord(service)
	}
	if !maps.Equal(before.hosts, now.hosts) || !maps.Equal(before.displaced, now.displaced) {
		c.queue.Add(hostsItem)
	}
}

// isOmitted reports whether the publisher leaves out a record, which may be nil.
func (c *controller) isOmitted(record *discovery.Service) bool {
	return record != nil && c.omitted.Load().services.Has(record.Key())
}

// omittedHosts returns an object's host names that the publisher leaves out, and whether all of them are displaced.
// areDisplaced is also true if there are no names.
func (c *controller) omittedHosts(o *hostObject) (names []string, areDisplaced bool) {
	omitted := c.omitted.Load()
	areDisplaced = true
	for _, record := range o.built.Hosts {
		if omitted.hosts.Has(record.Key()) {
			names = append(names, record.Name)
			areDisplaced = areDisplaced && omitted.displaced.Has(record.Key())
		}
	}
	return names, areDisplaced
}
