package steer

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/publish"
)

// wildcardLabel stands for * in the server name of a check.
const wildcardLabel = "isthmus-check"

// sources are what a catalog is made of. Each pointer is the same until its content changes.
type sources struct {
	settings *publish.Settings
	hosts    *discovery.Hosts
	clusters *[]*discovery.Cluster
	local    string
}

// dialFilter says which addresses may be checked. As for gateways, no record can point the checks at this cluster's Pods.
func (s sources) dialFilter() func(netip.Addr) bool {
	fit := discovery.FitFrom(discovery.FindCluster(*s.clusters, s.local))
	return func(a netip.Addr) bool {
		if discovery.Destination(a).IsLoopback() {
			return s.settings.AllowLoopback
		}
		return fit(a)
	}
}

// catalog has the records that the rules admit, and their checks. It is immutable.
type catalog struct {
	sources
	entries []*entry
	parents map[string]bool // the names above hosts
	targets []probe.Target
	isAsked map[probe.Target]bool // targets as a set
	mayDial func(netip.Addr) bool
}

// entry is a name with the records of its owner.
type entry struct {
	name    string
	zone    *publish.Zone
	exports []discovery.HostExport
}

func newCatalog(from sources) *catalog {
	c := &catalog{sources: from, parents: map[string]bool{}, isAsked: map[probe.Target]bool{}, mayDial: from.dialFilter()}
	for name, all := range *from.hosts {
		owner := from.settings.Owner(all)
		if owner == nil {
			continue
		}
		e := &entry{name: name, zone: from.settings.ZoneOf(name)}
		for _, export := range all {
			if _, err := from.settings.Admit(name, export.Cluster, export.Namespace); err == nil && export.Namespace == owner.Namespace {
				e.exports = append(e.exports, export)
			}
		}
		c.entries = append(c.entries, e)
		for parent := name; parent != e.zone.Name; {
			_, parent, _ = strings.Cut(parent, ".")
			c.parents[parent] = true
		}
	}
	c.chooseTargets()
	return c
}

// chooseTargets gives each host its own checks, as far as the prober's limits allow. The others share one TCP check for each address.
// Hosts in several clusters come first, because only their checks can move visitors, and then the older ones.
func (c *catalog) chooseTargets() {
	slices.SortFunc(c.entries, func(x, y *entry) int {
		return cmp.Or(cmp.Compare(min(len(y.exports), 2), min(len(x.exports), 2)), cmp.Compare(x.exports[0].Since, y.exports[0].Since), cmp.Compare(x.name, y.name))
	})
	byCluster := map[string][][]probe.Target{} // for each host
	for _, e := range c.entries {
		for _, export := range e.exports {
			byCluster[export.Cluster] = append(byCluster[export.Cluster], c.targetsOf(e.zone, export))
		}
	}
	for _, cluster := range slices.Sorted(maps.Keys(byCluster)) {
		hosts, left := byCluster[cluster], min(discovery.MaxCheckedOf, discovery.MaxChecked/len(byCluster))
		if costOf(slices.Concat(hosts...)) > left {
			reserved := left / 2 // or hosts with many ports would leave the older ones no check of their own
			for _, targets := range hosts {
				left -= c.add(convert(targets, sharedTarget), left-reserved)
			}
		}
		for _, targets := range hosts {
			left -= c.add(targets, left)
		}
	}
}

// add asks for some targets if all of them fit, and returns what they take.
func (c *catalog) add(targets []probe.Target, left int) int {
	targets = slices.DeleteFunc(slices.Clone(targets), func(t probe.Target) bool { return c.isAsked[t] })
	cost := costOf(targets)
	if cost > left {
		return 0
	}
	for _, t := range targets {
		c.isAsked[t] = true
	}
	c.targets = append(c.targets, targets...)
	return cost
}

// costOf estimates the checks that the prober makes of targets.
func costOf(targets []probe.Target) (checks int) {
	const addressesOfBalancer = 3 // one in each zone of a region
	for _, t := range targets {
		if t.Addr.IsValid() {
			checks++
		} else {
			checks += addressesOfBalancer
		}
	}
	return checks
}

func convert(targets []probe.Target, f func(probe.Target) probe.Target) (all []probe.Target) {
	for _, t := range targets {
		all = append(all, f(t))
	}
	return all
}

// sharedTarget returns the check of a target's address that does not depend on the host.
func sharedTarget(t probe.Target) probe.Target {
	shared := probe.Target{Cluster: t.Cluster, Addr: t.Addr, Port: t.Port, Host: t.Host, PublicOnly: t.PublicOnly, Check: discovery.CheckTCP}
	if t.Check == discovery.CheckNone {
		shared.Check = t.Check
	}
	return shared
}

// usesInner reports whether a record is checked at its addresses behind NAT.
func (c *catalog) usesInner(export discovery.HostExport) bool {
	return export.Cluster == c.local && len(export.Inner) > 0
}

// targetsOf returns the checks of a record: one for each address, and one for each host name of a load balancer.
func (c *catalog) targetsOf(zone *publish.Zone, export discovery.HostExport) (all []probe.Target) {
	t := probe.Target{Cluster: export.Cluster, Port: export.Check.Port, Check: export.Check.Check}
	if t.Port == 0 {
		t.Check = discovery.CheckNone
	}
	if t.Check == discovery.CheckHTTP || t.Check == discovery.CheckTLS {
		t.ServerName = strings.Replace(export.ServerName, "*", wildcardLabel, 1)
		t.Secure, t.Path = export.Check.Secure, export.Check.Path
		t.FollowsRedirect = export.FollowsRedirect
		t.AnyStatus = t.Path == "" // many sites have no page at /, or require a login
	}
	addresses := c.allowed(zone, export.Addresses)
	if c.usesInner(export) {
		addresses = export.Inner
	}
	for _, a := range addresses {
		at := t
		at.Addr = a
		all = append(all, at)
	}
	for _, name := range export.Balancers {
		at := t
		at.Host = name
		at.PublicOnly = !zone.PrivateAddresses
		all = append(all, at)
	}
	return all
}

// allowed returns the addresses that the visitors of a zone may get.
func (c *catalog) allowed(zone *publish.Zone, all []netip.Addr) []netip.Addr {
	isRefused := func(a netip.Addr) bool { return zone.CheckAddress(a, c.settings.AllowLoopback) != nil }
	if !slices.ContainsFunc(all, isRefused) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), isRefused)
}
