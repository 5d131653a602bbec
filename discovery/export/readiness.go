package export

import (
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
)

// This file finds out whether the backend Services of a published host have ready Pods in the local cluster. A published
// host is the name of an Ingress or route, for which Isthmus's name servers choose a cluster. They prefer clusters with
// ready backends. A backend without Pods may still work if it imports: the tunnel, Isthmus's proxy between clusters, is
// then among its endpoints.

// readiness says which backends of a published host have a ready Pod in the local cluster.
type readiness struct {
	empty       []string // the names of the backends without a ready Pod
	hasReady    bool     // some backend has a ready Pod
	hasUnserved bool     // some empty backend does not send its requests to the tunnel either
}

// merge adds the backends of another object that has the same host.
func (r *readiness) merge(other readiness) {
	r.empty = append(r.empty, other.empty...)
	r.hasReady = r.hasReady || other.hasReady
	r.hasUnserved = r.hasUnserved || other.hasUnserved
}

// writeRecord puts the readiness into the host's record.
func (r *readiness) writeRecord(h *discovery.Host) {
	if len(r.empty) == 0 {
		return
	}

	h.Unready = r.empty[0]
	h.IsForwarded = !r.hasUnserved
	h.HasReadyBackend = r.hasReady

	// List all empty backends or none. A partial list could hide the one that only this cluster lacks.
	h.EmptyBackends = slices.Compact(slices.Sorted(slices.Values(r.empty)))
	if len(h.EmptyBackends) > discovery.MaxHostAddresses {
		h.EmptyBackends = nil
	}
}

// readReadiness looks up the backends' Services and their endpoints.
func (b *hostBuilder) readReadiness(backends []hostBackend) (r readiness) {
	for _, backend := range backends {
		svc, endpointSlices := b.Backend(backend.Object)
		if svc != nil && !b.entrance.isService && svc.Annotations[AnnotationClients] != "" {
			b.note("%s of the Service %.80s does not restrict visitors from outside", AnnotationClients, backend.Name)
		}
		if svc == nil && b.Opts.Folder {
			b.note("the Service %.80s is not in the directory, so only the health check decides", backend.Name)
		}

		switch {
		case b.entrance.isCanary: // a canary's backend has Pods only during a release
		case b.isReady(svc, endpointSlices):
			r.hasReady = true
		default:
			r.empty = append(r.empty, validBackendName(backend.Name))
			isForwarded := svc != nil && backend.reachesTunnel(svc, endpointSlices)
			r.hasUnserved = r.hasUnserved || !isForwarded
		}
	}
	return r
}

// isReady reports whether a Service, which may be nil, has a ready Pod or leaves the decision to the health check.
// Opts.Folder means that the objects come from a directory of manifests instead of an API server.
func (b *hostBuilder) isReady(svc *corev1.Service, all []*discoveryv1.EndpointSlice) bool {
	switch {
	case svc == nil: // a manifest directory may hold only the Ingress
		return b.Opts.Folder
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return true
	case b.Opts.Folder && len(all) == 0: // manifests in Git have no slices
		return true
	}
	return slices.ContainsFunc(localSlices(svc, all), hasServingEndpoint)
}

// reachesTunnel reports whether the Service's endpoints include a ready tunnel Pod for the backend's port.
// AnnotationImport alone proves nothing: the import may be refused or delayed, or lack that port.
func (backend hostBackend) reachesTunnel(svc *corev1.Service, all []*discoveryv1.EndpointSlice) bool {
	i := slices.IndexFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool {
		if backend.portName != "" {
			return p.Name == backend.portName
		}
		hasProtocol := isTCP(&p) || len(svc.Spec.Ports) == 1 // a UDP port for HTTP/3 may have the same number
		return hasProtocol && (backend.port == 0 || backend.port == p.Port)
	})
	if i < 0 {
		return false
	}

	isPort := func(p discoveryv1.EndpointPort) bool { return ptr.Deref(p.Name, "") == svc.Spec.Ports[i].Name }
	return slices.ContainsFunc(all, func(s *discoveryv1.EndpointSlice) bool {
		listsTunnel := s != nil && IsImportSlice(s) && !IsBackendCopy(s) // a copy lists local Pods: see import.go
		return listsTunnel && slices.ContainsFunc(s.Ports, isPort) && hasServingEndpoint(s)
	})
}

// hasServingEndpoint reports whether a slice has an endpoint that is both ready and serving. With publishNotReadyAddresses,
// Ready alone is always true.
func hasServingEndpoint(slice *discoveryv1.EndpointSlice) bool {
	return slices.ContainsFunc(slice.Endpoints, func(e discoveryv1.Endpoint) bool {
		return ptr.Deref(e.Conditions.Ready, true) && ptr.Deref(e.Conditions.Serving, true)
	})
}

// validBackendName returns a name that a record can hold. A route may name any text as its backend.
func validBackendName(name string) string {
	if discovery.ValidLabel(name) != nil {
		return "an-invalid-name"
	}
	return name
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

// isCanaryKey matches nginx.ingress.kubernetes.io/canary, and the same key with another controller's name before the
// first dot.
func isCanaryKey(annotation string) bool {
	return strings.HasSuffix(annotation, "ingress.kubernetes.io/canary")
}
