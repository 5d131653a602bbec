package publisher

import (
	"log/slog"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// CheckHostBudget returns what a new publisher with some limits would report about the records, if it had to omit a host.
func CheckHostBudget(services []*discovery.Service, hosts []*discovery.Host, limits part.Limits) []finding.Finding {
	unused := &store.Store{Config: store.Config{Limits: limits, Log: slog.New(slog.DiscardHandler)}}
	p := &Publisher{
		config: Config{Store: unused, Members: func(*discovery.Update) {}}, budget: unused.Budget(),
		desired: map[string]record{}, pending: map[string]bool{},
	}
	p.Update(discovery.Update{Services: services, Hosts: hosts})

	plan := p.makePlanLocked(part.Empty) // no other goroutine has p
	if _, omitted, _ := plan.omittedRecords(); len(omitted) == 0 {
		return nil
	}
	return plan.findings()
}
