package watcher

import (
	"fmt"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
)

// view is the Viewer that agents get. Its routing policy is that of watcher.yaml, combined with the cluster's DestinationRules.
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

// encode returns the policy for agents.
func (v *view) encode() string {
	text, _ := istio.EncodeRouting(v.configured, v.objects)
	return text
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
	return istio.RoutedBy(v.configured, v.objects, service)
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
