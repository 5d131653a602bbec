package replica

import (
	"errors"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/publisher"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/stream"
)

// Limits bound the memory that one cluster's records may take in the others.
type Limits = part.Limits

// DefaultLimits returns the limits that fit this process's memory.
func DefaultLimits() Limits { return store.DefaultLimits() }

const (
	// DefaultForget is how long a cluster may be unreachable before it is dropped.
	DefaultForget = store.DefaultForget
	// MinForget is the lowest valid Config.Forget.
	MinForget = store.MinForget
	// MaxRouting is the length of the longest routing policy, in bytes.
	MaxRouting = stream.MaxRouting
)

// CheckHostBudget returns an error if a watcher with this process's memory would not publish all of a cluster's hosts,
// because they and its services exceed what remote clusters accept. A host is a DNS name that the cluster serves.
func CheckHostBudget(services []*discovery.Service, hosts []*discovery.Host) error {
	var all []error
	for _, found := range publisher.CheckHostBudget(services, hosts, DefaultLimits()) {
		all = append(all, found)
	}
	return errors.Join(all...)
}
