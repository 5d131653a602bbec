package kube

import (
	"log/slog"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
)

// A watcher starts without the optional kinds that it cannot list, for example for lack of a permission. Such a kind is
// unlisted: its cache is empty, although objects may exist. If this watcher becomes the leader, it must not remove the
// records that the previous leader has published from such objects. So this file keeps these records:
//
//  1. At the start of a term, keepUnlisted copies them from the table of published records to c.unlisted.
//  2. Each build of a service or a public host name uses the kept record instead of its own result.
//  3. The first build after the kind has been listed drops the kept record (expireUnlistedService, expireUnlistedHost).

// unlistedRecheck is the interval at which a kept service is rebuilt, to notice that its kind has been listed. Kept hosts are
// checked every hostsResync instead.
const unlistedRecheck = 5 * time.Second

// unlistedRecords are the published records that are kept because their objects cannot be listed.
type unlistedRecords struct {
	services map[cache.ObjectName]*discovery.Service
	hosts    map[string]*discovery.Host // by name
}

// isUnlisted reports whether the API server has never listed a kind. m may be nil. A Feed has no unlisted kinds.
func (c *controller) isUnlisted(m *mirror.Mirror) bool {
	return m != nil && c.source.cfg.Feed == nil && !m.WasListed()
}

// keepUnlisted stores the published records that depend on an unlisted kind in c.unlisted. It returns the names of the kept
// services, which the caller must rebuild.
func (c *controller) keepUnlisted() []cache.ObjectName {
	table := c.source.cfg.Table
	if table == nil {
		return nil
	}

	c.unlisted.hosts = c.findUnlistedHosts(table)
	names := c.findUnlistedServices(table)
	c.unlisted.services = map[cache.ObjectName]*discovery.Service{}
	for _, key := range names {
		c.unlisted.services[key] = table.Service(c.clusterName(), serviceKey(key))
	}

	if len(c.unlisted.services)+len(c.unlisted.hosts) > 0 {
		c.source.log.Warn("published records stay unchanged until their kinds are listed",
			slog.Int("services", len(c.unlisted.services)), slog.Int("hosts", len(c.unlisted.hosts)))
	}
	return names
}

// findUnlistedHosts returns the local cluster's published hosts that depend on an unlisted kind, by name.
func (c *controller) findUnlistedHosts(table *discovery.Table) map[string]*discovery.Host {
	hosts := map[string]*discovery.Host{}
	for name, exports := range *table.Hosts() {
		for _, e := range exports {
			if e.Cluster == c.clusterName() && c.isHostUnlisted(e.Host) {
				hosts[name] = e.Host
			}
		}
	}
	return hosts
}

// findUnlistedServices returns the names of the local cluster's published services that depend on an unlisted kind.
func (c *controller) findUnlistedServices(table *discovery.Table) (names []cache.ObjectName) {
	// Services are a required kind, so only the services of Istio's ServiceEntries can be unlisted.
	if !c.isUnlisted(c.kinds.entries) && !c.isUnlisted(c.kinds.workloads) {
		return nil
	}

	cluster := c.clusterName()
	table.Scan(func(e *discovery.Entry) bool {
		if record := e.Candidate(cluster); record != nil && mayComeFromEntry(record) {
			service := discovery.Key(strings.Clone(string(e.Key))) // e is valid only during this call
			names = append(names, objectName(service))
		}
		return true
	})
	return slices.DeleteFunc(names, func(key cache.ObjectName) bool { return !c.isEntryUnlisted(key) })
}

// mayComeFromEntry reports whether a record may be that of a ServiceEntry, which has KindExternal. The publisher also gives that
// kind to a withdrawn Service: see its closeTunnel.
func mayComeFromEntry(s *discovery.Service) bool {
	return s.Kind == discovery.KindExternal && !s.Withdrawn
}

// isEntryUnlisted reports whether a name may belong to a ServiceEntry that is unlisted, or whose WorkloadEntries are.
func (c *controller) isEntryUnlisted(key cache.ObjectName) bool {
	if c.isUnlisted(c.kinds.entries) { // any name without a Service may be a ServiceEntry's
		return getObject[corev1.Service](c.kinds.services, key.String()) == nil
	}
	entries := mirror.ListByIndex[*export.ServiceEntry](c.kinds.entries, byClaim, serviceItem(key).String())
	selectsWorkloads := func(e *export.ServiceEntry) bool { return e.Spec.WorkloadSelector != nil }
	return c.isUnlisted(c.kinds.workloads) && slices.ContainsFunc(entries, selectsWorkloads)
}

// isHostUnlisted reports whether the object that has published a host is unlisted, or, for a route, one of its parents.
func (c *controller) isHostUnlisted(h *discovery.Host) bool {
	kind, name, _ := strings.Cut(h.Object, " ") // such as "Ingress web"
	m := mirror.Find(c.kinds.all, kind)
	if c.isUnlisted(m) {
		return true
	}
	if !slices.Contains(c.kinds.routes, m) {
		return false
	}

	// The route is listed, but its addresses come from its parents: Gateways, directly or through ListenerSets.
	route := getObject[export.Route](m, cache.NewObjectName(h.Namespace, name).String())
	if route == nil || !export.WantsHosts(route) {
		return false
	}
	isListenerSet := func(ref export.ParentRef) bool { return ref.In(route.Namespace).Kind == c.kinds.listenerSets.Name }
	lacksSet := c.isUnlisted(c.kinds.listenerSets) && slices.ContainsFunc(route.Spec.ParentRefs, isListenerSet)
	return lacksSet || c.isUnlisted(c.kinds.gateways)
}

// expireUnlistedService drops the kept record of a service if its objects have been listed. Otherwise it schedules the next
// check, because a kind that turns out to have no objects triggers no rebuild when it is listed.
func (c *controller) expireUnlistedService(key cache.ObjectName) {
	if c.unlisted.services[key] == nil || !c.isEntryUnlisted(key) {
		delete(c.unlisted.services, key)
		return
	}
	c.queue.AddAfter(serviceItem(key), unlistedRecheck)
}

// expireUnlistedHost drops the kept record of a host name if its objects have been listed.
func (c *controller) expireUnlistedHost(name string) {
	if kept := c.unlisted.hosts[name]; kept == nil || !c.isHostUnlisted(kept) {
		delete(c.unlisted.hosts, name)
	}
}

// unlistedHostOr returns the kept record of a host name, or else the one that was built from the listed objects, which may be nil.
func (c *controller) unlistedHostOr(name string, built *discovery.Host) *discovery.Host {
	kept := c.unlisted.hosts[name]
	if kept == nil {
		return built
	}

	// Another object of the same namespace wins if it has a current address, because it may have replaced the unlisted one.
	hasCurrentAddress := built != nil && !built.IsHeld // a held record has only addresses that its object has lost
	if hasCurrentAddress && built.Namespace == kept.Namespace && built.Object != kept.Object {
		return built
	}
	return kept
}
