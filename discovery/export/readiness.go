package export

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

// readiness says which backends of a published host have a ready Pod in this cluster.
type readiness struct {
	empty    []string // the names of those that have none
	hasReady bool
	// hasUnserved reports an empty backend whose requests the tunnel does not get either.
	hasUnserved bool
}

func (r *readiness) merge(other readiness) {
	r.empty = append(r.empty, other.empty...)
	r.hasReady = r.hasReady || other.hasReady
	r.hasUnserved = r.hasUnserved || other.hasUnserved
}

func (r *readiness) writeRecord(h *discovery.Host) {
	if len(r.empty) == 0 {
		return
	}

	h.Unready = r.empty[0]
	h.IsForwarded = !r.hasUnserved
	h.HasReadyBackend = r.hasReady
	h.EmptyBackends = slices.Compact(slices.Sorted(slices.Values(r.empty)))
	if len(h.EmptyBackends) > discovery.MaxHostAddresses { // a part of them could hide the one that only this cluster lacks
		h.EmptyBackends = nil
	}
}

func (b *hostBuilder) readReadiness(backends []hostBackend) (r readiness) {
	for _, backend := range backends {
		svc, all := b.Backend(backend.Object)
		if svc != nil && b.speaksHTTP && svc.Annotations[AnnotationClients] != "" {
			b.note("%s of the Service %.80s does not restrict visitors from outside", AnnotationClients, backend.Name)
		}
		if svc == nil && b.Opts.Folder {
			b.note("the Service %.80s is not in the directory, so only the health check decides", backend.Name)
		}

		switch {
		case b.isCanary: // it has Pods only during a release
		case b.isReady(svc, all):
			r.hasReady = true
		default:
			r.empty = append(r.empty, printable(backend.Name))
			r.hasUnserved = r.hasUnserved || svc == nil || !backend.reachesTunnel(svc, all)
		}
	}
	return r
}

// isCanaryKey matches nginx.ingress.kubernetes.io/canary. Controllers that follow it have another first word.
func isCanaryKey(annotation string) bool {
	return strings.HasSuffix(annotation, "ingress.kubernetes.io/canary")
}

// hasCanaryMark reports whether an Ingress only takes a part of the requests from another one, as Flagger's and Argo Rollouts' copies do.
func hasCanaryMark(annotations map[string]string) bool {
	for key, value := range annotations {
		if isOn, _ := strconv.ParseBool(value); isOn && isCanaryKey(key) {
			return true
		}
	}
	return false
}

// isReady reports whether a Service, which may be nil, has a ready Pod or leaves that to the health check.
func (b *hostBuilder) isReady(svc *corev1.Service, all []*discoveryv1.EndpointSlice) bool {
	switch {
	case svc == nil: // a directory may hold only the Ingress
		return b.Opts.Folder
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return true
	case b.Opts.Folder && len(all) == 0: // manifests in Git have no slices
		return true
	}
	return slices.ContainsFunc(localSlices(svc, all), hasServingEndpoint)
}

// reachesTunnel reports whether an import lists a ready Pod of the tunnel for the backend's port. The annotation alone proves nothing:
// the import may be refused or delayed, or lack that port.
func (backend hostBackend) reachesTunnel(svc *corev1.Service, all []*discoveryv1.EndpointSlice) bool {
	i := slices.IndexFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool {
		if backend.portName != "" {
			return p.Name == backend.portName
		}
		isMeant := isTCP(&p) || len(svc.Spec.Ports) == 1 // a UDP port for HTTP/3 may have the same number
		return isMeant && p.Port == cmp.Or(backend.port, p.Port)
	})
	if i < 0 {
		return false
	}

	isPort := func(p discoveryv1.EndpointPort) bool { return deref(p.Name, "") == svc.Spec.Ports[i].Name }
	return slices.ContainsFunc(all, func(s *discoveryv1.EndpointSlice) bool {
		return s != nil && IsImportSlice(s) && !IsBackendCopy(s) && slices.ContainsFunc(s.Ports, isPort) && hasServingEndpoint(s)
	})
}

func hasServingEndpoint(slice *discoveryv1.EndpointSlice) bool {
	return slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
		return deref(e.Conditions.Ready, true) && deref(e.Conditions.Serving, true)
	})
}

// printable returns a name that a record can hold. A route may name any text as its backend.
func printable(name string) string {
	if discovery.ValidLabel(name) != nil {
		return "an-invalid-name"
	}
	return name
}
