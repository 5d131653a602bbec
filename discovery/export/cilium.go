package export

import (
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// The annotations of Cilium's Cluster Mesh (docs.cilium.io/en/stable/network/clustermesh/services).
// With Options.Cilium, they export a Service here, too.
const (
	// AnnotationCiliumGlobal: "true" exports.
	AnnotationCiliumGlobal = "service.cilium.io/global"
	// AnnotationCiliumShared: "false" withholds the local endpoints of a global Service.
	AnnotationCiliumShared = "service.cilium.io/shared"
	// AnnotationCiliumAffinity: "local" is the default behavior. For "remote" and "none", set the routing policy of each client cluster.
	AnnotationCiliumAffinity = "service.cilium.io/affinity"
)

// ciliumAliases are the older names of Cilium's annotations. Cilium reads them where the newer ones are missing.
var ciliumAliases = map[string]string{
	AnnotationCiliumGlobal:   "io.cilium/global-service",
	AnnotationCiliumShared:   "io.cilium/shared-service",
	AnnotationCiliumAffinity: "io.cilium/service-affinity",
}

// ciliumSharing is what Cilium's annotations say about a Service.
type ciliumSharing uint8

const (
	ciliumLocal    ciliumSharing = iota // the Service is not global
	ciliumShared                        // it is global, and remote clusters may use its local endpoints
	ciliumWithheld                      // it is global, but they may not
)

// readCilium reads Cilium's annotations. A global Service is shared by default.
func readCilium(svc *corev1.Service, r *report) ciliumSharing {
	const globalByDefault, sharedByDefault = false, true
	if !ciliumFlag(svc, r, AnnotationCiliumGlobal, globalByDefault) {
		return ciliumLocal
	}

	key, affinity := ciliumAnnotation(svc.Annotations, AnnotationCiliumAffinity)
	if affinity != "" && affinity != "local" {
		r.note("annotation %s: %.80q is ignored: the local cluster is preferred, unless `routing` in watcher.yaml overrides it",
			subject(key), affinity)
	}

	if ciliumFlag(svc, r, AnnotationCiliumShared, sharedByDefault) {
		return ciliumShared
	}
	return ciliumWithheld
}

// ciliumFlag parses a boolean annotation, and returns fallback if it is not set. An invalid value counts as false, which is safe.
func ciliumFlag(svc *corev1.Service, r *report, name string, fallback bool) bool {
	key, value := ciliumAnnotation(svc.Annotations, name)
	if key == "" {
		return fallback
	}

	isOn, err := strconv.ParseBool(value)
	if err != nil {
		r.problem("annotation %s: %.80q is neither true nor false", subject(key), value)
	}
	return isOn && err == nil
}

// ciliumAnnotation returns one of Cilium's annotations under its newer or older name. key is "" if it is not set.
func ciliumAnnotation(annotations map[string]string, name string) (key, value string) {
	for _, key := range []string{name, ciliumAliases[name]} {
		if value, set := annotations[key]; set {
			return key, strings.TrimSpace(value)
		}
	}
	return "", ""
}
