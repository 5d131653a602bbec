package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	kjson "sigs.k8s.io/json"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// This file reports on isthmus.dev/publish where discovery/kube cannot: on objects that it does not get, on those that an API server
// would refuse, and in a directory whose zones are unknown.

// checkPublishable notes why the source will neither publish nor report an annotated object. value is what the source gets, or nil.
// These are no errors of the file, because the object may still serve other purposes.
func (p *parser) checkPublishable(n *yaml.Node, head *header, value metav1.Object) {
	written := &metav1.ObjectMeta{Annotations: map[string]string{}}
	for key, text := range head.Metadata.Annotations {
		written.Annotations[key] = text.Value
	}
	if !export.WantsHosts(written) || len(p.unpublished) >= maxProblems {
		return
	}

	id := objectID{head.Kind, head.Metadata.Namespace, head.Metadata.Name}
	if value != nil {
		id.namespace = value.GetNamespace()
	}
	add := func(line int, text string) {
		p.unpublished = append(p.unpublished, Problem{p.file, cmp.Or(line, n.Line), fmt.Sprintf("%.160s: %.300s", printable(id), text)})
	}

	entrance, err := asEntrance(value)
	if err != nil {
		line, text := describeDecodeError(n, err)
		add(line, "it is not published: "+text)
		return
	}

	// A custom object loses all its annotations if one of them is no string.
	isUnread := value == nil || len(value.GetAnnotations()) == 0
	if isUnread {
		for _, found := range export.RequestedHosts(written, export.Options{}).Problems {
			add(lineOf(n, "metadata.annotations."+export.AnnotationPublish), found.Error())
		}
		return
	}

	if export.WantsHosts(entrance) && !fitsRecord(id) {
		add(lineOf(n, "metadata.name"), "it is not published, because its name or namespace is invalid: use only a-z, 0-9 and -")
	}
}

// printable returns an object's kind and name, with escapes for what a terminal would hide or interpret.
func printable(id objectID) string {
	return strings.Trim(fmt.Sprintf("%q", id.String()), `"`)
}

// fitsRecord reports whether the record of a host can name an object.
func fitsRecord(id objectID) bool {
	const valid = "example.com"
	h := discovery.Host{Name: valid, ServerName: valid, Check: discovery.ServerCheck{Check: discovery.CheckTCP}}
	h.Namespace, h.Object = id.namespace, id.kind+" "+id.name
	return h.Validate() == nil
}

// asEntrance converts an HTTPRoute to its type, and returns other objects as they are.
func asEntrance(value metav1.Object) (metav1.Object, error) {
	custom, isCustom := value.(*unstructured.Unstructured)
	if !isCustom || custom.GetKind() != "HTTPRoute" {
		return value, nil
	}

	text, err := json.Marshal(custom)
	if err != nil {
		return nil, err
	}
	var used struct { // the source tolerates other types in the rest of the metadata
		Metadata struct {
			Annotations map[string]string `json:"annotations"`
		} `json:"metadata"`
		Spec   export.RouteSpec   `json:"spec"`
		Status export.RouteStatus `json:"status"`
	}
	if err := kjson.UnmarshalCaseSensitivePreserveInts(text, &used); err != nil {
		return nil, err
	}

	route := &export.Route{Kind: custom.GetKind(), Spec: used.Spec, Status: used.Status}
	route.ObjectMeta = metav1.ObjectMeta{
		Namespace: custom.GetNamespace(), Name: custom.GetName(), Annotations: used.Metadata.Annotations,
		DeletionTimestamp: custom.GetDeletionTimestamp(),
	}
	return route, nil
}

// requestedHosts returns a record for each name that the objects ask for. It replaces the source's findings about their hosts.
func (f *directory) requestedHosts(found findings, opts export.Options) []*discovery.Host {
	clear(found.hostProblems)
	clear(found.hostNotes)

	byName := map[string]*discovery.Host{}
	for _, id := range f.inFileOrder(slices.Collect(maps.Keys(f.objects))) {
		value := f.objects[id].value
		if !export.WantsHosts(value) {
			continue
		}
		entrance, err := asEntrance(value)
		if err != nil { // checkPublishable has reported it
			continue
		}

		result := export.RequestedHosts(entrance, opts)
		found.hostProblems[id], found.hostNotes[id] = result.Problems, result.Notes
		for _, h := range result.Hosts {
			byName[h.Name] = cmp.Or(byName[h.Name], h)
		}
	}
	return slices.Collect(maps.Values(byName))
}

// inFileOrder sorts objects by their files and lines.
func (f *directory) inFileOrder(ids []objectID) []objectID {
	slices.SortFunc(ids, func(x, y objectID) int {
		a, b := f.objects[x], f.objects[y]
		return cmp.Or(strings.Compare(a.file, b.file), cmp.Compare(a.line, b.line), strings.Compare(x.name, y.name))
	})
	return ids
}

// locateHostFindings returns the findings of the first objects, with their files and lines. One more line counts the other objects,
// because one missing rule can affect thousands. lead begins that line.
func (f *directory) locateHostFindings(found map[objectID][]finding.Finding, lead string) (out []Problem) {
	maps.DeleteFunc(found, func(id objectID, all []finding.Finding) bool {
		if len(all) == 0 {
			return true
		}
		_, err := asEntrance(f.objects[id].value)
		return err != nil // the source has seen an empty route, and checkPublishable has reported the cause
	})
	ids := f.inFileOrder(slices.Collect(maps.Keys(found)))
	listed := ids[:min(len(ids), maxProblems)]

	files := map[string][]byte{}
	for _, id := range listed {
		o := f.objects[id]
		if files[o.file] == nil {
			files[o.file] = f.textOf(o.file)
		}
		for _, one := range found[id] {
			out = append(out, locate(files, id, []*object{o}, one))
		}
	}

	if others := ids[len(listed):]; len(others) > 0 {
		first := f.objects[others[0]]
		text := fmt.Sprintf("%s the hosts of this and later objects are not shown (%d objects)", lead, len(others))
		out = append(out, Problem{first.file, first.line, others[0].String() + ": " + text})
	}
	return out
}
