package watcher

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// findings keeps the problems and the harmless notes that the source reports about local objects, for `isthmus status`.
// It implements [kube.Listener].
type findings struct {
	view *view // gets the routing rules, which arrive through the same interface

	mu              sync.Mutex
	problems, notes map[string][]finding.Finding // by object; guarded by mu
}

// Found replaces the findings about one object.
func (f *findings) Found(update kube.Finding) {
	var name string
	found := update.Typed
	switch update.Kind {
	case "": // the cluster's gateway sets, which status expects under the empty name
	case "manifest":
		name = "a manifest"
	default:
		name = update.Kind + " " + update.Object.String()
		if !update.IsAboutHosts {
			name = strings.TrimPrefix(name, "Service ")
		}
		found = slices.DeleteFunc(slices.Clone(found), isMissingGateway) // status derives those from the table
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	byObject := f.problems
	if update.Harmless {
		byObject = f.notes
	}

	// The source reports an object's published hosts separately, so an update replaces only findings of its own kind.
	isReplaced := func(old finding.Finding) bool {
		wasAboutHosts := old.Code == finding.NotPublished
		return wasAboutHosts == update.IsAboutHosts
	}
	found = append(slices.DeleteFunc(slices.Clone(byObject[name]), isReplaced), found...)
	if len(found) == 0 {
		delete(byObject, name)
	} else {
		byObject[name] = found
	}
}

func isMissingGateway(f finding.Finding) bool {
	return f.Code == finding.NoGateway || f.Code == finding.NoTunnel
}

// Routing passes the rules of the cluster's DestinationRules on to the agents.
func (f *findings) Routing(rules []export.RoutingRule) { f.view.setObjectRules(rules) }

func (f *findings) current() (problems, notes map[string][]finding.Finding) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.problems), maps.Clone(f.notes)
}
