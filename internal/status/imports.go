package status

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// maxImports bounds the importing Services that an explanation or the map lists.
const maxImports = 10

// checkImporters reports the Services that cannot import, and those that their own Pods do not serve.
func (f *findings) checkImporters() {
	var faulty, remote, unavailable []string
	var problem string
	for _, im := range f.state.Imports {
		namespace, name := discovery.Key(im.Name).Split()
		if name = namespace + "/" + name; im.Problem != "" {
			faulty, problem = append(faulty, name), cmp.Or(problem, name+": "+im.Problem)
		}
		switch {
		case im.State == answer.ImportRemote:
			remote = append(remote, name+" (by "+finding.JoinFirst(im.Clusters)+")")
		case im.State == answer.ImportUnavailable && im.Problem == "":
			unavailable = append(unavailable, name)
		}
	}
	if len(faulty) > 0 {
		f.add("ImportProblem", f.Cluster, problem, "the import of %s has a problem", finding.JoinFirst(faulty))
	}
	if len(unavailable) > 0 {
		f.note("ImportUnavailable", f.Cluster, "run `isthmus explain` for the reason, unless it is scaled to zero on purpose", "no cluster serves %s", finding.JoinFirst(unavailable))
	}
	if len(remote) > 0 {
		f.note("ServedRemotely", f.Cluster, "a Service with a selector fails back as soon as one of its Pods is ready", "served remotely: %s", finding.JoinFirst(remote))
	}
}

// explainWithImports adds the Services that import the explained one. The name of one that is not exported stands for what it imports.
func (s *State) explainWithImports(explain Explain, q answer.Question) (*answer.Explanation, error) {
	asked := answer.PlainName(q.Name) + "."
	isAsked := func(im answer.Import) bool { return asked == im.Name+"." || strings.HasPrefix(asked, im.Name+".svc.") }
	e, err := explain(q)
	if i := slices.IndexFunc(s.Imports, isAsked); i >= 0 && errors.Is(err, answer.ErrUnknownService) {
		im := s.Imports[i]
		if im.Service == "" && im.Problem != "" {
			return nil, fmt.Errorf("service %q: %w, and it cannot import: %s", im.Name, answer.ErrUnknownService, im.Problem)
		}
		q.Name = strings.TrimPrefix(im.Cluster+"."+cmp.Or(im.Service, im.Name), ".")
		e, err = explain(q)
	}
	if err == nil && !e.Viewer.Elsewhere {
		e.Imports = s.importsOf(e.Service)
	}
	return e, err
}

// importsOf returns the Services that import a service or have its name. For "", it returns those that their own Pods do not serve.
func (s *State) importsOf(service string) (found []answer.Import) {
	for _, im := range s.Imports {
		matches := im.Name == service || im.Service == service
		if service == "" {
			matches = im.State == answer.ImportRemote || im.State == answer.ImportUnavailable
		}
		if matches && len(found) < maxImports {
			found = append(found, im)
		}
	}
	return found
}
