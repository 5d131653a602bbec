package export

import (
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/failover/routedsvc"
)

// Why a Service is not exported.
const (
	ReasonNoService    = "no such Service"
	ReasonBeingDeleted = "it is being deleted"
	ReasonCreated      = "Isthmus has created it for another Service"
	ReasonNotDeclared  = "neither a ServiceExport nor annotation isthmus.dev/export"
	ReasonOptedOut     = "annotation isthmus.dev/export is \"false\""
	ReasonNotShared    = "annotation service.cilium.io/shared is \"false\""
	ReasonUnreadable   = "annotation isthmus.dev/export is neither \"true\" nor \"false\""
	ReasonKubernetes   = "default/kubernetes is each cluster's own"
	ReasonExternalName = "ExternalName services have no endpoints to export: write a Service without a selector, and its host into annotation isthmus.dev/gateway"
	ReasonNoClients    = "it is for certain clusters, and none is named: correct annotation isthmus.dev/clients (as in west,central), or remove it to let all use the Service"
	ReasonBadName      = "namespace or name is not a DNS label"
	ReasonBeyondBounds = "the record breaks the model's bounds"
)

// reasonAnnotations are the annotations that the owner has to correct, by reason.
var reasonAnnotations = map[string]word{
	ReasonUnreadable: AnnotationExport, ReasonNoClients: AnnotationClients, ReasonExternalName: AnnotationGateway, reasonHostNames: AnnotationGateway,
}

// Intended reports whether a Service is deliberately not exported. All other reasons are reported to its owner.
func Intended(reason string) bool {
	return slices.Contains([]string{ReasonNoService, ReasonBeingDeleted, ReasonCreated, ReasonNotDeclared, ReasonOptedOut, ReasonNotShared, ReasonKubernetes}, reason)
}

// notExportedReason returns why the Service is not to be exported, "" if it is.
func (in *serviceState) notExportedReason(r *report) string {
	svc := in.Service
	global, shared := readCilium(svc, r)
	isRequested := in.Export != nil || routedsvc.IsRequested(svc)
	isAmongAll := in.Opts.All && !isKubernetes(svc) && !isExternalName(svc)
	isImplied := global && shared || isAmongAll
	declared := isRequested || isImplied && !isMirrored(svc)
	if text, set := svc.Annotations[AnnotationExport]; set {
		yes, err := strconv.ParseBool(strings.TrimSpace(text))
		switch {
		case err != nil:
			r.problem("annotation %s: %.80q is neither true nor false", word(AnnotationExport), text)
			if in.Export == nil {
				// Under `export: all` the value may have been meant to opt out, so the safe reading is "no".
				return ReasonUnreadable
			}
		case !yes:
			// The annotation wins over a ServiceExport, because the Service's owner decides.
			return ReasonOptedOut
		default:
			declared = true
		}
	} else if global && !shared && !isRequested {
		return ReasonNotShared // also of `export: all`
	}
	switch {
	case !declared && isKubernetes(svc):
		return ReasonKubernetes
	case !declared:
		return ReasonNotDeclared
	case svc.DeletionTimestamp != nil:
		// A finalizer holds it, usually that of its load balancer, which will soon be gone.
		return ReasonBeingDeleted
	case in.entry != nil && in.entry.refused != "":
		return in.entry.refused
	case isExternalName(svc):
		return ReasonExternalName
	case discovery.ValidLabel(svc.Namespace) != nil || discovery.ValidLabel(svc.Name) != nil:
		return ReasonBadName
	case in.allowsNoClients(r):
		return ReasonNoClients
	}
	if _, ours := svc.Annotations[AnnotationExport]; !ours && !isRequested && !in.Opts.All {
		r.note("exported because Cilium shares it; Isthmus ignores clustermesh.cilium.io/global on its Namespace: set %s: \"false\" to keep it local", word(AnnotationExport))
	}
	return ""
}

// isKubernetes reports whether svc is the API server's Service. It is different in each cluster, so it is only exported explicitly.
func isKubernetes(svc *corev1.Service) bool {
	return svc.Namespace == corev1.NamespaceDefault && svc.Name == "kubernetes"
}

// isExternalName reports whether svc is only a CNAME.
func isExternalName(svc *corev1.Service) bool { return svc.Spec.Type == corev1.ServiceTypeExternalName }

// The annotations of Cilium's Cluster Mesh (docs.cilium.io/en/stable/network/clustermesh/services).
// They export a Service here, too.
const (
	// AnnotationCiliumGlobal: "true" exports.
	AnnotationCiliumGlobal = "service.cilium.io/global"
	// AnnotationCiliumShared: "false" withholds the local endpoints of a global Service.
	AnnotationCiliumShared = "service.cilium.io/shared"
	// AnnotationCiliumAffinity: "local" is the default behavior. For "remote" and "none", set the routing policy of each client cluster.
	AnnotationCiliumAffinity = "service.cilium.io/affinity"
)

// ciliumAliases are the older names of Cilium's annotations. It reads them where the newer ones are missing.
var ciliumAliases = map[string]string{
	AnnotationCiliumGlobal:   "io.cilium/global-service",
	AnnotationCiliumShared:   "io.cilium/shared-service",
	AnnotationCiliumAffinity: "io.cilium/service-affinity",
}

// ciliumAnnotation returns the value of one of Cilium's annotations, and the name under which the Service has it; "" if it has none.
func ciliumAnnotation(annotations map[string]string, name string) (key, value string) {
	for _, key := range []string{name, ciliumAliases[name]} {
		if value, set := annotations[key]; set {
			return key, strings.TrimSpace(value)
		}
	}
	return "", ""
}

// readCilium reads Cilium's declaration: a Service is shared unless it says not to be. Both are false where it isn't global.
func readCilium(svc *corev1.Service, r *report) (global, shared bool) {
	if global = ciliumFlag(svc, r, AnnotationCiliumGlobal, false); !global {
		return false, false
	}
	key, affinity := ciliumAnnotation(svc.Annotations, AnnotationCiliumAffinity)
	if affinity != "" && affinity != "local" {
		r.note("annotation %s: %.80q is ignored: the local cluster is preferred, unless `routing` in watcher.yaml overrides it", word(key), affinity)
	}
	return true, ciliumFlag(svc, r, AnnotationCiliumShared, true)
}

// ciliumFlag parses a boolean annotation, and returns fallback if it is not set. An invalid value counts as false, which is safe.
func ciliumFlag(svc *corev1.Service, r *report, name string, fallback bool) bool {
	key, value := ciliumAnnotation(svc.Annotations, name)
	if key == "" {
		return fallback
	}
	yes, err := strconv.ParseBool(value)
	if err != nil {
		r.problem("annotation %s: %.80q is neither true nor false", word(key), value)
	}
	return yes && err == nil
}
