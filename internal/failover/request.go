package failover

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
	"github.com/isthmus-dns/isthmus/internal/route"
)

// The values of the annotation that are no names.
const (
	valueTrue   = "true"
	valueFalse  = "false"
	valueAlways = "always"
)

// request is a parsed value of the annotation. The zero value is none.
type request struct {
	value   string
	service discovery.Key // always in the importer's namespace
	cluster string        // "" for any
	key     discovery.Key // of the virtual IP whose listeners get the connections
}

// normalize accepts the spellings that isthmus.dev/export does.
func normalize(value string) string {
	value = strings.ToLower(strings.TrimSpace(value))
	if yes, err := strconv.ParseBool(value); err == nil {
		return strconv.FormatBool(yes)
	}
	return value
}

// parseRequest parses a normalized value of a Service's annotation.
func parseRequest(importer discovery.Key, value string) request {
	namespace, own := importer.Split()
	if value == valueTrue || value == valueAlways || value == own {
		return request{value: value, service: importer, key: importer}
	}
	cluster, name, pinned := strings.Cut(value, ".")
	if !pinned {
		cluster, name = "", value
	}
	if discovery.ValidLabel(name) != nil || pinned && discovery.ValidLabel(cluster) != nil {
		return request{}
	}
	service := discovery.MakeKey(namespace, name)
	return request{value, service, cluster, answer.ClusterKey(cmp.Or(cluster, answer.AllClusters), service)}
}

// maxScanned bounds the search for a similar name. A table may have a million.
const maxScanned = 10_000

// explainUnknown says what is wrong with a value that names no export.
func explainUnknown(table *discovery.Table, namespace, value string) string {
	known, scanned := []string{valueTrue, valueAlways, valueFalse}, 0
	table.Scan(func(e *discovery.Entry) bool {
		if in, name := e.Key.Split(); in == namespace {
			known = append(known, name)
			for _, c := range e.Candidates {
				if c.Service.AcceptsTunnel() {
					known = append(known, c.Cluster+"."+name)
				}
			}
		}
		scanned += len(e.Candidates)
		return scanned < maxScanned
	})
	slices.Sort(known[3:])
	hint := `use "true", always, SERVICE or CLUSTER.SERVICE`
	synonyms := map[string]string{"": valueTrue, "yes": valueTrue, "on": valueTrue, "enabled": valueTrue, "no": valueFalse, "off": valueFalse, "never": valueFalse}
	if near := cmp.Or(synonyms[value], suggest.Nearest(value, known)); near != "" {
		hint = fmt.Sprintf("did you mean %q?", near)
	}
	return fmt.Sprintf("annotation %s: %.80q names nothing that is exported to this cluster through the tunnel in namespace %s: %s", export.AnnotationImport, value, namespace, hint)
}

// refusal returns why a Service cannot import, with the remedy, or "".
func (c *Controller) refusal(svc *corev1.Service, o Options) string {
	spec, name := &svc.Spec, svc.Namespace+"/"+svc.Name
	consents := func(pattern string) bool { matches, _ := path.Match(pattern, name); return matches }
	switch external := spec.Type == corev1.ServiceTypeNodePort || spec.Type == corev1.ServiceTypeLoadBalancer || len(spec.ExternalIPs) > 0; {
	case spec.ClusterIP == corev1.ClusterIPNone, spec.Type == corev1.ServiceTypeExternalName:
		return "a headless or ExternalName Service has no ClusterIP that could route to the tunnel: annotate a Service that has one"
	case ptr.Deref(spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal, spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal:
		return "the traffic policy Local ignores the tunnel's endpoints: set internalTrafficPolicy and externalTrafficPolicy to Cluster"
	// GKE puts {"ingress": true} on most Services, which has no effect until an Ingress uses them.
	case svc.Annotations["cloud.google.com/neg-status"] != "", strings.Contains(svc.Annotations["cloud.google.com/neg"], "exposed_ports"):
		return "its network endpoint groups (NEGs) accept only its own Pods: annotate a second Service without NEGs"
	case external && !slices.ContainsFunc(o.ExternalServices, consents):
		return "its node ports, load balancer or external IPs would let clients outside the cluster reach remote clusters: " +
			"ask the administrator to add " + name + " to import.externalServices in watcher.yaml"
	case c.hasGateway(discovery.MakeKey(svc.Namespace, svc.Name)):
		return "it is exported through a gateway, so connections from remote clusters could loop: set " + export.AnnotationGateway + "=tunnel"
	}
	return ""
}

func (c *Controller) hasGateway(service discovery.Key) bool {
	s := c.Table.Service(c.Cluster, service)
	if s == nil {
		return false
	}
	class := c.Decider.Paths().Classify(discovery.Candidate{Cluster: c.Cluster, Service: s})
	return class.Entry == route.Gateway && len(class.Gateways) > 0
}
