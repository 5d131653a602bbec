package watcher

import (
	"fmt"
	"path"
	"slices"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip/replica"
)

// view is the Viewer that agents get. Its routing policy is what watcher.yaml says, and after that the rules that objects of the cluster
// have.
type view struct {
	mu         sync.Mutex // guards the rest
	now        discovery.Viewer
	configured locality.Routing
	objects    []export.RoutingRule
	// notify doesn't wait. It is called with the lock held, so that the newest view is told last.
	notify func(discovery.Viewer)
}

func (v *view) change(change func(*discovery.Viewer)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change(&v.now)
	v.notify(v.now)
}

// encode returns the policy for agents. Rules of objects that don't fit are left out.
func (v *view) encode() string {
	all, most := v.configured, len(v.configured.Services)
	all.Services = slices.Clone(all.Services)
	for _, r := range v.objects {
		if len(all.Services) < locality.MaxOverrides && !v.overrides(r.Match) {
			all.Services = append(all.Services, r.Override)
		}
	}
	for {
		text, err := all.Encode()
		if err == nil && len(text) <= replica.MaxRouting || len(all.Services) == most { // config has checked the rest
			return text
		}
		all.Services = all.Services[:most+(len(all.Services)-most)/2]
	}
}

// overrides reports whether watcher.yaml has rules for all services that match.
func (v *view) overrides(match string) bool {
	return slices.ContainsFunc(v.configured.Services, func(o locality.Override) bool { return matches(o.Match, match) })
}

// brief says in a line how the policy differs from the default.
func (v *view) brief() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	text := briefRouting(v.configured)
	if n := len(v.objects); n > 0 {
		text += fmt.Sprintf(", DestinationRules (%d)", n)
	}
	return text
}

// matches compares as locality does. Names of services have no other signs that path.Match knows.
func matches(pattern, service string) bool {
	ok, _ := path.Match(pattern, service)
	return ok
}

// setObjectRules takes over the rules of objects. [findings] gets them.
func (v *view) setObjectRules(rules []export.RoutingRule) {
	v.change(func(now *discovery.Viewer) {
		v.objects = rules
		now.Routing = v.encode()
	})
}

// setConfigRouting takes over what watcher.yaml says now.
func (v *view) setConfigRouting(r locality.Routing) {
	v.change(func(now *discovery.Viewer) {
		v.configured = r
		now.Routing = v.encode()
	})
}

// ruleSource names the object with the rule for a service, "" if watcher.yaml has it or none.
func (v *view) ruleSource(service discovery.Key) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	namespace, name := service.Split()
	at := namespace + "/" + name
	if i := slices.IndexFunc(v.objects, func(r export.RoutingRule) bool { return matches(r.Match, at) }); i >= 0 && !v.overrides(at) {
		return v.objects[i].By
	}
	return ""
}

// requestRouting implements [kube.RequestRouting].
type requestRouting struct{ *Watcher }

// PerRequest is true for all services until the table is complete, so that a new watcher takes no rules from the tunnels.
func (r requestRouting) PerRequest(service discovery.Key) bool {
	return !r.table.Complete() || r.explainer.PerRequest(r.table.Lookup(service))
}

func (r requestRouting) SetRequestRules(encoded string) {
	r.view.change(func(v *discovery.Viewer) { v.RequestRules = encoded })
}
