package kube

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
)

// A watcher starts without the optional kinds that it cannot list. When it becomes the leader, it keeps the records that its
// predecessor has published from such a kind, as that one would have kept its cache. They stay unchanged until the kind is listed.

// unlistedRecheck is how soon a kept service follows the first list of its kind. For hosts, it is hostsResync.
const unlistedRecheck = 5 * time.Second

// keptRecords are the published records that stand in for unlisted objects.
type keptRecords struct {
	services map[cache.ObjectName]*discovery.Service
	hosts    map[string]*discovery.Host // by name
}

func (w *controller) isUnlisted(m *mirror.Mirror) bool {
	return m != nil && w.source.cfg.Feed == nil && !m.WasListed()
}

// keepUnlisted finds the published records that depend on an unlisted kind. It returns the items of their services.
func (w *controller) keepUnlisted() (batch []item) {
	table, cluster := w.source.cfg.Table, w.clusterName()
	if table == nil {
		return nil
	}

	w.kept.hosts = map[string]*discovery.Host{}
	for name, exports := range *table.Hosts() {
		for _, e := range exports {
			if e.Cluster == cluster && w.isHostUnlisted(e.Host) {
				w.kept.hosts[name] = e.Host
			}
		}
	}

	var external []discovery.Key
	if w.isUnlisted(w.kinds.entries) || w.isUnlisted(w.kinds.workloads) {
		table.Scan(func(e *discovery.Entry) bool {
			if s := e.Candidate(cluster); s != nil && mayBeFromEntry(s) {
				external = append(external, discovery.Key(strings.Clone(string(e.Key))))
			}
			return true
		})
	}
	w.kept.services = map[cache.ObjectName]*discovery.Service{}
	for _, service := range external {
		key := cache.NewObjectName(service.Split())
		if w.isEntryUnlisted(key) {
			w.kept.services[key] = table.Service(cluster, service)
			batch = append(batch, serviceItem(key))
		}
	}

	if len(w.kept.services)+len(w.kept.hosts) > 0 {
		w.source.log.Warn("published records stay unchanged until their kinds are listed",
			slog.Int("services", len(w.kept.services)), slog.Int("hosts", len(w.kept.hosts)))
	}
	return batch
}

// mayBeFromEntry reports whether a record can be that of a ServiceEntry. While the publisher holds the removal of a Service, that is
// external too, but has a link-local ClusterIP.
func mayBeFromEntry(s *discovery.Service) bool {
	return s.Kind == discovery.KindExternal && !slices.ContainsFunc(s.ClusterIPs, netip.Addr.IsLinkLocalUnicast)
}

// isEntryUnlisted reports whether a name may belong to a ServiceEntry that is unlisted, or whose endpoints are.
func (w *controller) isEntryUnlisted(key cache.ObjectName) bool {
	if w.isUnlisted(w.kinds.entries) {
		return getObject[corev1.Service](w.kinds.services, key.String()) == nil
	}
	entries := listByIndex[*export.ServiceEntry](w.kinds.entries, byClaim, serviceItem(key).String())
	selectsWorkloads := func(e *export.ServiceEntry) bool { return e.Spec.WorkloadSelector != nil }
	return w.isUnlisted(w.kinds.workloads) && slices.ContainsFunc(entries, selectsWorkloads)
}

// isHostUnlisted reports whether the object of a host is unlisted, or a parent of its route.
func (w *controller) isHostUnlisted(h *discovery.Host) bool {
	kind, name, _ := strings.Cut(h.Object, " ")
	m := mirror.Find(w.kinds.all, kind)
	if w.isUnlisted(m) {
		return true
	}
	if !slices.Contains(w.kinds.routes, m) {
		return false
	}

	route := getObject[export.Route](m, cache.NewObjectName(h.Namespace, name).String())
	if route == nil || !export.WantsHosts(route) {
		return false
	}
	isListenerSet := func(ref export.ParentRef) bool { return ref.In(route.Namespace).Kind == w.kinds.listenerSets.Name }
	lacksSet := w.isUnlisted(w.kinds.listenerSets) && slices.ContainsFunc(route.Spec.ParentRefs, isListenerSet)
	return lacksSet || w.isUnlisted(w.kinds.gateways)
}

// keptService returns the record that stands in for a ServiceEntry, or nil.
func (w *controller) keptService(key cache.ObjectName) *discovery.Service {
	kept := w.kept.services[key]
	if kept == nil || !w.isEntryUnlisted(key) {
		delete(w.kept.services, key)
		return nil
	}
	w.queue.AddAfter(serviceItem(key), unlistedRecheck)
	return kept
}

// keptOr returns the record that stands in for an unlisted object with a host, or else the resolved one, which may be nil. Another object
// of the same namespace wins if it has an address, because it may have replaced the unlisted one.
func (w *controller) keptOr(name string, resolved *discovery.Host) *discovery.Host {
	kept := w.kept.hosts[name]
	if kept == nil || !w.isHostUnlisted(kept) {
		delete(w.kept.hosts, name)
		return resolved
	}

	isReplaced := resolved != nil && resolved.Namespace == kept.Namespace && resolved.Object != kept.Object && !resolved.IsHeld
	if isReplaced {
		return resolved
	}
	return kept
}
