package manifest

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/failover"
	"github.com/isthmus-dns/isthmus/internal/failover/routedsvc"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// checkImports adds what a watcher on Kubernetes would find with the Services that import. The records are those of the directory.
func (f *directory) checkImports(found findings, cluster discovery.Cluster, records []*discovery.Service) {
	cluster.Name = cmp.Or(cluster.Name, "local")
	table := discovery.NewTable()
	table.Apply(cluster.Name, discovery.Update{Whole: true, Cluster: &cluster, Services: records}, discovery.Version{Epoch: 1})
	for id, o := range f.objects {
		svc, isService := o.value.(*corev1.Service)
		if !isService {
			continue
		}
		switch problem := cmp.Or(failover.Validate(svc, table, cluster.Name), f.checkBackend(svc)); problem.Code {
		case "":
		case finding.ImportNeedsConsent: // that cluster's watcher.yaml is not known here
			found.notes[id] = append(found.notes[id], problem)
		default:
			found.problems[id] = append(found.problems[id], problem)
		}
	}
}

// checkBackend returns what is wrong with the backend of a routed Service, or the zero value.
func (f *directory) checkBackend(svc *corev1.Service) finding.Finding {
	names := routedsvc.BackendNames(svc)
	if len(names) == 0 {
		return finding.Finding{}
	}
	var backend *corev1.Service
	for _, o := range f.objects {
		if other, isService := o.value.(*corev1.Service); isService && other.Namespace == svc.Namespace && other.Name == names[0] {
			backend = other
		}
	}
	return routedsvc.Check(svc, names[0], backend)
}

// noteInertImports returns one note for all Services that import, which needs kube-proxy. It is at the first of them.
func (f *directory) noteInertImports() []Problem {
	var all []Problem
	for _, o := range f.objects {
		if svc, isService := o.value.(*corev1.Service); isService && failover.Imports(svc) {
			all = append(all, Problem{o.file, o.line, export.AnnotationImport + " has an effect only on Kubernetes, not in a watcher's manifest directory"})
		}
	}
	slices.SortFunc(all, Problem.compare)
	return all[:min(len(all), 1)]
}
