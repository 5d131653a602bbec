package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// createdWithin is how long the objects for a service may take to be created or changed.
const createdWithin = 5 * time.Second

// describe is the command that shows the Events of a Service.
func describe(service discovery.Key) string {
	namespace, name := service.Split()
	return fmt.Sprintf("`kubectl -n %s describe service %s` says why in its Events", namespace, name)
}

// ending reports whether a service's objects are missing because its namespace is being deleted.
func ending(o *kube.Outdated) bool {
	return strings.Contains(o.Problem, "because it is being terminated")
}

// outdated finds services whose objects could not be created or changed, by the setting that wants them.
func (f *findings) outdated() {
	names, worst := map[string][]string{}, map[string]*kube.Outdated{}
	for i := range f.state.Outdated {
		o := &f.state.Outdated[i]
		if time.Since(o.Since) < createdWithin || ending(o) {
			continue
		}
		namespace, name := o.Service.Split()
		names[o.Setting] = append(names[o.Setting], namespace+"/"+name)
		if first := worst[o.Setting]; first == nil || first.Problem == "" && o.Problem != "" || first.Remedy == "" && o.Remedy != "" {
			worst[o.Setting] = o
		}
	}
	for _, setting := range slices.Sorted(maps.Keys(names)) {
		o, why := worst[setting], ""
		remedy := cmp.Or(o.Remedy, "when this is mended, it goes on by itself")
		switch {
		case o.Problem != "":
			why = ": " + strings.TrimPrefix(o.Problem, setting+": ")
		case setting == "expose": // only the watcher that leads knows it
			remedy = describe(o.Service)
		default:
			remedy = "`kubectl -n isthmus logs -l app.kubernetes.io/name=isthmus-watcher --tail=-1 | grep \"not written\"` says why"
		}
		f.add(f.Cluster, remedy, "what `%s` in watcher.yaml creates is missing or out of date for %s%s", setting, some(names[setting]), why)
	}
}

// troubled finds exported Services with other problems.
func (f *findings) troubled() {
	troubles := f.state.Troubles
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(troubles)), func(name string) bool { return name == "" })
	if len(names) == 0 {
		return
	}
	first := strings.Join(troubles[names[0]], "; ")
	text := fmt.Sprintf("%s has a problem: %s", names[0], first)
	if len(names) > 1 {
		text = fmt.Sprintf("%s have problems, the first one is: %s", some(names), first)
	}
	f.add(f.Cluster, "correct it. The watcher's log has all problems", "%s", text)
}

// missing finds out what could not be created for all services.
func (f *findings) missing() {
	if f.state.NoImports {
		f.add(f.Cluster, "write `mcs: true` into the values of `isthmus connect` or of the chart, which give the watcher the right to create them (with kustomize: components/mcs)", "there are no ServiceImports, which `mcs` in watcher.yaml asks for")
	}
	if f.state.NoVirtualIP > 0 {
		f.add(f.Cluster, "raise import.maxVirtualIPs in watcher.yaml: until then, services and members behind a tunnel have no address, and clients of others have to read the port from SRV records",
			"%d services or members of headless services have no virtual IP, the limit is reached", f.state.NoVirtualIP)
	}
}

// gatewaySets finds mistakes in the gateways that Services have in common.
func (f *findings) gatewaySets() {
	if text := strings.Join(f.state.Troubles[""], "; "); text != "" {
		f.add(f.Cluster, "correct `gateways` in watcher.yaml, or create what they name: Services that use them may have no address in other clusters", "%s", text)
	}
}

// ports finds services that lack some of their ports in some clusters. Clients of the own cluster's service use the ports that it
// has, so it is only a note if others have more.
func (f *findings) ports() {
	if f.state.Gaps == nil {
		return
	}
	var refused, own []string
	for _, gap := range f.state.Gaps() {
		namespace, name := gap.Service.Split()
		text := namespace + "/" + name + " in " + gap.Cluster + " (" + gap.Text + ")"
		if gap.Cluster == f.Cluster {
			own = append(own, text)
		} else {
			refused = append(refused, text)
		}
	}
	if len(refused) > 0 {
		f.add(f.Cluster, "let them have the same ports in all clusters. Until then, clients need SRV records, or a virtual IP (import.virtualIPs in watcher.yaml, for clusters with an API server)",
			"clients don't find all ports of %s", some(refused))
	}
	if len(own) > 0 {
		f.note(f.Cluster, "add them here if clients in "+f.Cluster+" need them. They can also look up SRV records, or get a virtual IP for all clusters (`import.virtualIPs: always` in watcher.yaml)",
			"other clusters have more ports of %s", some(own))
	}
}

// blocked finds services of the own cluster that no other cluster reaches.
func (f *findings) blocked() {
	waiting := map[discovery.Key]bool{} // for a gateway that is being created
	for _, o := range f.state.Outdated {
		waiting[o.Service] = waiting[o.Service] || o.Setting == "expose"
	}
	record := discovery.FindCluster(*f.state.Table.Records(), f.Cluster)
	if record == nil {
		return
	}
	remedies := map[string]string{}
	f.state.Table.Scan(func(e *discovery.Entry) bool {
		if s := e.Candidate(f.Cluster); s != nil {
			access, name := record.AccessTo(s), s.Namespace+"/"+s.Name
			if access.Problem != "" && !s.Tunnel && !waiting[s.Key()] && endpointless(f.state.Troubles[name]) == "" { // else tunnels or troubled name it
				remedies[name] = f.state.remedy(s.Key(), access)
			}
		}
		return true
	})
	if len(remedies) == 0 {
		return
	}
	names := slices.Sorted(maps.Keys(remedies))
	what := "1 service of %s has"
	if len(names) > 1 {
		what = fmt.Sprintf("%d services of %%s have", len(names))
	}
	f.add(f.Cluster, remedies[names[0]], what+" no gateway, other clusters can't reach %s", f.Cluster, some(names))
}

// idle finds Services of the own cluster without an endpoint. They may be scaled to zero on purpose, so that is only a note. If they
// can't have one, troubled finds them.
func (f *findings) idle() {
	var names []string
	first := ""
	for _, name := range slices.Sorted(maps.Keys(f.state.Notes)) {
		if why := endpointless(f.state.Notes[name]); why != "" {
			names = append(names, name)
			if first == "" {
				first = why
			}
		}
	}
	if len(names) == 0 {
		return
	}
	_, remedy, _ := strings.Cut(first, ": ")
	if len(names) == 1 {
		f.note(f.Cluster, remedy, "%s has no endpoint, because no running Pod fits its selector", names[0])
		return
	}
	f.note(f.Cluster, remedy, "%d services of %s have no endpoint, because no running Pod fits their selectors: %s", len(names), f.Cluster, some(names))
}

// endpointless returns what the findings about a Service say of missing endpoints, "" if nothing.
func endpointless(texts []string) string {
	i := slices.IndexFunc(texts, func(text string) bool { return strings.HasPrefix(text, export.NoEndpoint) })
	if i < 0 {
		return ""
	}
	return texts[i]
}

// empty says why a service of a cluster has no endpoint, "" if it has one.
func (s *State) empty(own string, cluster *discovery.Cluster, service *discovery.Service) string {
	switch name := service.Namespace + "/" + service.Name; {
	case service.Total() > 0:
		return ""
	case cluster.Name != own:
		return export.NoEndpoint + ", and `isthmus list` says in " + cluster.Name + " why"
	case endpointless(s.Troubles[name]) != "":
		return endpointless(s.Troubles[name])
	case service.Kind == discovery.KindExternal: // a ServiceEntry may have another name
		return export.NoEndpoint + ", and `isthmus status` says why"
	default:
		return endpointless(s.Notes[name])
	}
}

// remedy says what gives a service of this cluster a gateway.
func (s *State) remedy(service discovery.Key, access discovery.Access) string {
	switch {
	case access.Remedy == discovery.RemedyTunnel:
		return access.Remedy
	case s.Exposes:
		return describe(service)
	case s.MayExpose:
		return access.Remedy
	}
	return strings.TrimPrefix(access.Remedy, discovery.RemedyExpose)
}

// obstacle says what keeps other clusters from a service, and what to do about it, "" for nothing. own is this watcher's
// cluster. Only there it is known whether gateways are created.
func (s *State) obstacle(own string, cluster *discovery.Cluster, service *discovery.Service) string {
	access, empty := cluster.AccessTo(service), s.empty(own, cluster, service)
	switch {
	case access.Problem == "", strings.HasPrefix(empty, export.NoEndpoint+": "):
		return empty
	case cluster.Name != own:
		return access.Problem + ": `isthmus list` says in " + cluster.Name + " what to do"
	}
	for _, o := range s.Outdated {
		if o.Service == service.Key() && o.Problem != "" {
			return access.Problem + ": " + strings.TrimPrefix(o.Problem, o.Setting+": ")
		}
	}
	return access.Problem + ": " + s.remedy(service.Key(), access)
}

// amend adds what only a watcher knows to an explanation: what keeps others from the services of its cluster, and clients
// there from asking the agents at all.
func (s *State) amend(own string, e *answer.Explanation) {
	by := "" // the object with the routing rule
	if e.Viewer.Cluster == own {
		for _, fault := range s.DNS {
			e.Problems = append(e.Problems, fault.Text+": "+fault.Remedy)
		}
		if s.RoutedBy != nil {
			by = s.RoutedBy(discovery.Key(e.Service))
		}
	}
	entry := s.Table.Lookup(discovery.Key(e.Service))
	if entry == nil {
		return
	}
	for i := range e.Candidates {
		c := &e.Candidates[i]
		if cluster, service := discovery.FindCluster(*s.Table.Records(), c.Cluster), entry.Candidate(c.Cluster); cluster != nil && service != nil {
			c.Problem = cmp.Or(s.obstacle(own, cluster, service), c.Problem)
		}
		if by != "" && c.State != "out" {
			c.Rule += "; " + by
		}
	}
}
