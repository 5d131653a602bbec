package part

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file chooses which records to accept from a remote cluster that publishes too much. Refusing the cluster's whole
// update instead would freeze its endpoints because of one service too many.
//
// Two kinds of record count: services and published hosts. Each kind has its own quota, so that neither displaces the other. A
// quota has three limits:
//
//	         services                        hosts
//	items    ImportRule.Services             discovery.MaxHosts
//	bytes    ImportRule.Bytes                ImportRule.Bytes again
//	memory   the argument of Import.Select   what the services leave, but at least the hosts' reserve
//
// Bytes are the length of the encoded records. Memory is an estimate that includes their decoded form.
//
// Records that were exported first are accepted first, and keys break ties. So all processes accept the same records,
// and a new service never replaces one that is in use.

// The quotas of a cluster whose import rule sets none.
const (
	DefaultServices = 10_000
	DefaultBytes    = 8 << 20 // of keys and records
)

// hostReserveDivisor sizes the hosts' reserve, the memory that hosts get even if services leave none. The reserve is what the
// part's hosts need, up to 1/4 of the services' limit of memory, and may come on top of that limit. By default the reserve holds
// about 10,000 hosts.
const hostReserveDivisor = 4

// chargedEndpointBytes is the most that one service's endpoints count towards the limit of bytes. All versions must have
// the same cap, or an upgrade could push a remote cluster's unchanged services over that limit.
// The limit of memory counts all endpoints.
const chargedEndpointBytes = 8 << 10

// Excess describes the records that a Selection leaves out because of a quota.
type Excess struct {
	// Quota names the exhausted quota, such as "10000 services". IsConfigured reports whether an import rule has set it.
	Quota        string
	IsConfigured bool
	// Services are the services that are left out, sorted. Hosts are not listed.
	Services []discovery.Key
}

// quota is how much the records of one kind, services or hosts, may take, or do take.
type quota struct{ items, bytes, memory int }

// candidate is a record that counts towards a quota.
type candidate struct {
	Item
	exportedAt int64
}

// fitsWhole reports whether the totals of a part prove that it exceeds no quota, so that no record needs to be read. If
// it returns false, all records may still fit, because the totals also have those that do not count.
func fitsWhole(p *Part, serviceQuota quota) bool {
	hosts := p.hostCount()
	itemsFit := p.Items-hosts <= serviceQuota.items && hosts <= discovery.MaxHosts
	return itemsFit && p.Bytes <= serviceQuota.bytes && p.Memory <= serviceQuota.memory
}

// demand is what the records that compete for the quotas need in total.
type demand struct{ services, hosts quota }

// add adds the needs of candidates, or subtracts them if sign is -1.
func (q *quota) add(candidates []candidate, sign int) {
	for _, c := range candidates {
		q.items += sign
		q.bytes += sign * chargedBytes(c.Item)
		q.memory += sign * c.Memory()
	}
}

func (q quota) covers(need quota) bool {
	return need.items <= q.items && need.bytes <= q.bytes && need.memory <= q.memory
}

// hostQuota returns the quota of the hosts, which get the memory that services leave.
func hostQuota(serviceQuota quota, unusedMemory, reserve int) quota {
	return quota{items: discovery.MaxHosts, bytes: serviceQuota.bytes, memory: max(unusedMemory, reserve)}
}

// fitsDemand sets s.demand, and reports whether all records that count fit the quotas. It reads only those that have changed
// since the previous selection, which may be nil.
func (s *Selection) fitsDemand(previous *Selection, serviceQuota quota, hostReserve int) bool {
	base, total := Empty, demand{}
	if previous != nil && previous.demand != nil && previous.imports == s.imports {
		base, total = previous.part, *previous.demand
	}

	count := func(records iter.Seq[Item], sign int) {
		services, hosts, _ := s.classifyRecords(records)
		total.services.add(services, sign)
		total.hosts.add(hosts, sign)
	}
	count(base.without(s.part), -1)
	count(s.part.without(base), +1)
	s.demand = &total

	unusedMemory := serviceQuota.memory - total.services.memory
	return serviceQuota.covers(total.services) && hostQuota(serviceQuota, unusedMemory, hostReserve).covers(total.hosts)
}

// applyQuotas chooses the records that fit, when not all do. It sets s.LeftOut, s.Excess and s.withinQuota. hostReserve is the
// hosts' reserve, in bytes.
func (s *Selection) applyQuotas(serviceQuota quota, hostReserve int) {
	services, hosts, exempt := s.classifyRecords(s.part.All())
	total := len(services) + len(hosts) + len(exempt)

	// Services come first, because hosts get the memory that services leave.
	withinQuota := exempt // fill adds to it
	unusedByServices := serviceQuota.fill(services, withinQuota)
	unusedByHosts := hostQuota(serviceQuota, unusedByServices.memory, hostReserve).fill(hosts, withinQuota)

	s.LeftOut = total - len(withinQuota)
	s.withinQuota = withinQuota

	// Excess describes one quota. If both are exceeded, that is the services' quota.
	if leftOut := withoutAccepted(services, withinQuota); len(leftOut) > 0 {
		s.Excess = s.describeExcess(leftOut, unusedByServices)
	} else {
		s.Excess = s.describeExcess(withoutAccepted(hosts, withinQuota), unusedByHosts)
	}
}

// classifyRecords returns the services and hosts that compete for the quotas. It skips the namespaces that are not imported.
//
// exempt has the keys of the services that no client in the local cluster may use. They need no quota, because addService
// drops them. They count as within the quota, so that they are not reported as an excess.
func (s *Selection) classifyRecords(records iter.Seq[Item]) (services, hosts []candidate, exempt map[string]bool) {
	exempt = map[string]bool{}
	for it := range records {
		namespace, isServiceOrHost := NamespaceOf(it.Key)
		if !isServiceOrHost || s.checkNamespace(namespace) != nil {
			continue
		}

		_, isHost := ParseHostKey(it.Key)
		switch {
		case isHost:
			hosts = append(hosts, candidate{it, exportedAt(it.Value)})
		case s.allowsLocalClients(scanPolicy(it.Value)):
			services = append(services, candidate{it, exportedAt(it.Value)})
		default:
			exempt[it.Key] = true
		}
	}
	return services, hosts, exempt
}

// fill adds the keys of the oldest candidates that fit the quota to accepted, and returns the unused rest of the quota.
// It skips a candidate that is too large, so a newer, smaller one may still fit.
func (q quota) fill(candidates []candidate, accepted map[string]bool) (unused quota) {
	slices.SortFunc(candidates, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.exportedAt, b.exportedAt), byKey(a.Item, b.Item))
	})

	unused = q
	for _, c := range candidates {
		size, memory := chargedBytes(c.Item), c.Memory()
		if unused.items > 0 && size <= unused.bytes && memory <= unused.memory {
			accepted[c.Key] = true
			unused = quota{items: unused.items - 1, bytes: unused.bytes - size, memory: unused.memory - memory}
		}
	}
	return unused
}

// chargedBytes returns how much of a record counts towards the limit of bytes: all but the endpoints beyond
// chargedEndpointBytes.
func chargedBytes(it Item) int {
	size := len(it.Key) + len(it.Value)
	if _, _, isService := splitServiceKey(it.Key); !isService || size <= chargedEndpointBytes {
		return size
	}

	endpointBytes := 0
	for f := range fields(it.Value) {
		if f.number == fieldEndpoints {
			endpointBytes += protowire.SizeTag(f.number) + len(f.value)
		}
	}
	uncharged := max(endpointBytes-chargedEndpointBytes, 0)
	return size - uncharged
}

// withoutAccepted returns the candidates that are left out. It overwrites its input.
func withoutAccepted(candidates []candidate, accepted map[string]bool) []candidate {
	return slices.DeleteFunc(candidates, func(c candidate) bool { return accepted[c.Key] })
}

// describeExcess names the limit that has left out some candidates, which are all services or all hosts. unused is what
// fill has left of their quota. If several limits are reached, it names the first of items, bytes and memory.
func (s *Selection) describeExcess(leftOut []candidate, unused quota) *Excess {
	excess, lacksBytes := &Excess{}, false
	for _, c := range leftOut {
		lacksBytes = lacksBytes || chargedBytes(c.Item) > unused.bytes
		if key, isService := ParseServiceKey(c.Key); isService {
			excess.Services = append(excess.Services, key)
		}
	}
	slices.Sort(excess.Services)

	areHosts := len(excess.Services) == 0
	switch {
	case unused.items == 0 && areHosts:
		excess.Quota = fmt.Sprint(discovery.MaxHosts, " published hosts")
	case unused.items == 0:
		excess.Quota = fmt.Sprint(cmp.Or(s.rule.Services, DefaultServices), " services")
		excess.IsConfigured = s.rule.Services > 0
	case lacksBytes:
		excess.Quota = fmt.Sprint(cmp.Or(s.rule.Bytes, DefaultBytes), " bytes")
		excess.IsConfigured = s.rule.Bytes > 0
	default:
		excess.Quota = "this watcher's memory"
	}
	return excess
}
