package manifest

import (
	"fmt"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// This file finds the objects that request hosts (public DNS names) with the annotation isthmus.dev/publish, and that package kube
// would skip without a finding. Such a problem does not make the manifest invalid, because the object may serve other purposes.

// checkPublishable records why a document's hosts are not published. forKube is its object, or nil if kube does not read its kind.
func (p *parser) checkPublishable(n *yaml.Node, head *header, forKube metav1.Object) {
	asWritten := &metav1.ObjectMeta{Annotations: head.Metadata.Annotations} // decoding may have dropped them
	if !export.WantsHosts(asWritten) || len(p.content.unpublished) >= maxProblems {
		return
	}

	id := objectID{head.Kind, head.Metadata.Namespace, head.Metadata.Name}
	if forKube != nil {
		id.namespace = forKube.GetNamespace() // it has the default namespace filled in
	}
	if line, reason := whyUnpublished(n, id, forKube); reason != "" {
		text := fmt.Sprintf("%.160s: %.300s", id, reason) // truncated, because both quote the input
		p.content.unpublished = append(p.content.unpublished, problemAt(p.file, line, text))
	}
}

// whyUnpublished returns why package kube would silently skip a document that has the annotation, or "" if it would not.
func whyUnpublished(n *yaml.Node, id objectID, forKube metav1.Object) (line int, reason string) {
	// Package kube sees an HTTPRoute with a field of the wrong type as empty.
	typed, err := decodeIfHTTPRoute(n, forKube)
	if err != nil {
		return err.Line, "it is not published: " + err.Text
	}

	// A custom resource loses all annotations if one is no string, such as `replicas: 3`. The only custom resource that can
	// publish is an HTTPRoute, which has then failed above. So in both cases here, the kind cannot publish.
	isKindRead := forKube != nil
	hasLostAnnotations := isKindRead && len(forKube.GetAnnotations()) == 0
	if !isKindRead || hasLostAnnotations {
		wrongKind := export.RequestedHosts(&metav1.ObjectMeta{}, export.Options{}).Problems[0] // it lists the kinds that can
		return lineOf(n, "metadata.annotations."+export.AnnotationPublish), wrongKind.Error()
	}

	stillWantsHosts := export.WantsHosts(typed) // false for an object that is being deleted
	if stillWantsHosts && !canOwnHost(id) {     // an API server would have refused its name or namespace
		return lineOf(n, "metadata.name"), "it is not published, because its name or namespace is invalid: use only a-z, 0-9 and -"
	}
	return 0, ""
}

// canOwnHost reports whether an object's name and namespace are valid in the record of a host. It validates a sample record
// whose other fields are known to be valid.
func canOwnHost(id objectID) bool {
	const valid = "example.com"
	h := discovery.Host{Name: valid, ServerName: valid, Check: discovery.ServerCheck{Check: discovery.CheckTCP}}
	h.Namespace, h.Object = id.namespace, id.kind+" "+id.name
	return h.Validate() == nil
}
