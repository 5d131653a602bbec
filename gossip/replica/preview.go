package replica

import (
	"errors"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/publisher"
)

// CheckHostBudget returns an error if a watcher with this process's memory would omit some of a cluster's hosts.
func CheckHostBudget(services []*discovery.Service, hosts []*discovery.Host) error {
	var all []error
	for _, found := range publisher.CheckHostBudget(services, hosts, DefaultLimits()) {
		all = append(all, found)
	}
	return errors.Join(all...)
}
