package manifest

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// isUnapplied reports whether the manifests are as people keep them in Git: they select Pods, and have nothing that Kubernetes adds to
// a Service. A single cluster IP or EndpointSlice shows that the directory is meant to be complete.
func (f *directory) isUnapplied() bool {
	selectsPods := false
	for _, o := range f.objects {
		switch value := o.value.(type) {
		case *discoveryv1.EndpointSlice:
			return false
		case *corev1.Service:
			if ip := value.Spec.ClusterIP; ip != "" && ip != corev1.ClusterIPNone {
				return false
			}
			selectsPods = selectsPods || len(value.Spec.Selector) > 0
		}
	}
	return selectsPods
}

// excuseUnapplied removes the problems that Kubernetes will solve. If a watcher that reads the directory would have reported
// anything more, it returns a note that says so.
func (f *directory) excuseUnapplied(found findings) []Problem {
	differs := len(f.noteInertImports()) > 0
	for id, all := range found.problems {
		found.problems[id] = slices.DeleteFunc(all, func(one finding.Finding) bool { return one.Code == finding.NoEndpointSlice })
		differs = differs || len(found.problems[id]) < len(all)
	}
	if !differs {
		return nil
	}

	return []Problem{{Text: "checked as manifests for Kubernetes, which adds the missing cluster IPs and EndpointSlices. " +
		"If a watcher reads this directory instead, run `isthmus check -c watcher.yaml`"}}
}
