package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// Limits on what a file becomes. The YAML parser allocates some 200 bytes for a node, and there are at most two nodes for
// each comma, line or bracket. Aliases make a small text large ("billion laughs").
const (
	maxTokens = 600_000
	maxDepth  = 100             // a Kubernetes object is some 15 levels deep
	maxSize   = 4 * MaxFileSize // bytes of text, and 16 for each node, after aliases
	// maxProblems of a file are enough to correct it in one round.
	maxProblems = 20
)

var tooDeepMessage = fmt.Sprintf("nested deeper than %d levels: a bracket or the end of an alias may be missing", maxDepth)

// apiVersions are the kinds that discovery/kube reads, with the API version to write.
var apiVersions = map[string]string{
	"Service": "v1", "Node": "v1", "Pod": "v1", "EndpointSlice": "discovery.k8s.io/v1", "Ingress": "networking.k8s.io/v1", "ServiceCIDR": "networking.k8s.io/v1",
	"ServiceExport": "multicluster.x-k8s.io/v1beta1", "ServiceEntry": "networking.istio.io/v1", "WorkloadEntry": "networking.istio.io/v1",
	"WorkloadGroup": "networking.istio.io/v1", "DestinationRule": "networking.istio.io/v1", "VirtualService": "networking.istio.io/v1",
	"Gateway": "gateway.networking.k8s.io/v1", "ListenerSet": "gateway.networking.k8s.io/v1",
	"GRPCRoute": "gateway.networking.k8s.io/v1", "HTTPRoute": "gateway.networking.k8s.io/v1", "TCPRoute": "gateway.networking.k8s.io/v1",
	"TLSRoute": "gateway.networking.k8s.io/v1", "UDPRoute": "gateway.networking.k8s.io/v1",
}

// declaringKinds decide which services exist, and with which endpoints. The others only provide gateways.
var declaringKinds = []string{"Service", "EndpointSlice", "Endpoints", "ServiceExport", "ServiceEntry", "WorkloadEntry"}

// gkeGroup is that of Google's own multi-cluster Services. Their ServiceExport has a name and nothing else.
const gkeGroup = "net.gke.io"

// builtin has the Go types of those groups that are no CRDs.
var builtin = func() *runtime.Scheme {
	s := runtime.NewScheme()
	utilruntime.Must(errors.Join(corev1.AddToScheme(s), discoveryv1.AddToScheme(s), networkingv1.AddToScheme(s)))
	return s
}()

// objectID identifies an object.
type objectID struct{ kind, namespace, name string }

func (id objectID) String() string {
	return strings.Replace(id.kind+" "+id.namespace+"/"+id.name, " /", " ", 1)
}

// object is one object of a file.
type object struct {
	objectID
	declaredAs objectID // as in the file, where the kind may be Endpoints
	file       string
	line       int
	value      metav1.Object
	sum        uint64 // of its text, to tell copies from other versions
}

// fileContent is the result of parsing a file.
type fileContent struct {
	objects     []*object // the valid ones
	errs        []Problem
	notes       []Problem // what is ignored
	unpublished []Problem // see checkPublishable
	hints       []hint    // for the markers of other tools
	notManifest bool      // it has no Kubernetes object, as a kustomization.yaml or values.yaml

	invalid       []objectID // objects with an error. The kind is empty if it is unknown
	unparsed      bool       // some text can't be parsed: any object may be in it
	unparsedTexts [][]byte   // texts that may contain the names of services
}

// mayContain reports whether the file may have an object that is not in objects.
func (c *fileContent) mayContain(id objectID) bool {
	return c.unparsed || slices.ContainsFunc(c.invalid, func(w objectID) bool {
		return w.name == id.name && w.namespace == id.namespace && (w.kind == id.kind || w.kind == "")
	})
}

// parser reads one file.
type parser struct {
	fileContent
	file       string
	size       int  // see maxSize
	errorCount int  // including those beyond maxProblems
	isManifest bool // there is a Kubernetes object, or what should be one
	sum        uint64
}

var seed = maphash.MakeSeed()

// parse returns all objects and errors of a file.
func parse(file string, data []byte) fileContent {
	p := &parser{file: file}
	tokens := 0
	for _, c := range []string{"\n", ",", "[", "{"} {
		tokens += bytes.Count(data, []byte(c))
	}
	if tokens > maxTokens {
		p.recordUnparsed(data, 0, fmt.Sprintf("more than %d lines, commas and brackets: split it", maxTokens))
	} else {
		for _, part := range splitParts(data) {
			p.parsePart(part)
		}
	}
	if !p.isManifest && len(p.errs) > 0 {
		return fileContent{notManifest: true}
	}
	return p.fileContent
}

func (p *parser) parsePart(part part) {
	documents, line, err := part.documents(strings.EqualFold(filepath.Ext(p.file), ".json"))
	for _, n := range documents {
		if deep := p.tooDeep(n, 0); deep || p.size > maxSize {
			text := fmt.Sprintf("its YAML aliases expand to more than %d MiB: inline them, and split the file", maxSize>>20)
			if deep {
				text = tooDeepMessage
			}
			p.recordUnparsed(part.text, n.Line, text)
			return
		}
		p.parseDocument(n)
	}
	if err == nil {
		return
	}
	for _, at := range []int{line, line - 1} { // the parser may notice it one line later
		if hint := suggest.Invisible(part.text, at-part.lineOffset); hint != "" && at > part.lineOffset {
			p.recordUnparsed(part.text, at, hint)
			return
		}
	}
	p.recordUnparsed(part.text, line, err.Error())
}

// recordUnparsed records text whose objects are unknown.
func (p *parser) recordUnparsed(text []byte, line int, problem string) {
	if bytes.Contains(text, []byte(export.AnnotationClients)) {
		problem += ". Until the file is valid, a running watcher keeps the previous " + export.AnnotationClients + ", which may allow all"
	}
	p.errorf(line, "%s", problem)
	p.unparsed, p.unparsedTexts = true, append(p.unparsedTexts, text)
	p.isManifest = p.isManifest || bytes.Contains(text, []byte("apiVersion"))
}

func (p *parser) errorf(line int, format string, args ...any) {
	p.errorCount++
	if len(p.errs) < maxProblems {
		p.errs = append(p.errs, Problem{File: p.file, Line: line, Text: fmt.Sprintf("%.300s", fmt.Sprintf(format, args...))})
	}
}

// tooDeep reports whether a document is nested too deeply with its aliases written out. It also adds to the size, and stops when
// that is too large.
func (p *parser) tooDeep(n *yaml.Node, depth int) bool {
	if n.Kind == yaml.AliasNode {
		return p.tooDeep(n.Alias, depth+1)
	}
	p.size += 16 + len(n.Value)
	return depth > maxDepth || p.size <= maxSize && slices.ContainsFunc(n.Content, func(c *yaml.Node) bool { return p.tooDeep(c, depth+1) })
}

// header is the part that all objects have.
type header struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string
	Metadata   struct {
		Name, Namespace string
		Labels          map[string]string
		Annotations     map[string]yaml.Node
	}
	Items []yaml.Node
}

// parseDocument reads an object or a list of them.
func (p *parser) parseDocument(n *yaml.Node) {
	var head header
	_ = n.Decode(&head) // errors of relevant objects are reported below
	gvk := schema.FromAPIVersionAndKind(head.APIVersion, head.Kind)
	version, relevant := apiVersions[head.Kind]
	group := schema.FromAPIVersionAndKind(version, "").Group
	errorsBefore := p.errorCount
	var stored metav1.Object
	p.isManifest = p.isManifest || head.Kind != "" && head.APIVersion != "" || head.Metadata.Name != ""
	switch {
	case n.ShortTag() == "!!null": // comments
	case head.APIVersion == "" && head.Kind == "":
		p.errorf(n.Line, "not a Kubernetes object: apiVersion and kind are missing")
	case head.APIVersion == "":
		p.errorf(n.Line, "not a Kubernetes object: apiVersion is missing")
	case head.Kind == "":
		p.errorf(n.Line, "not a Kubernetes object: kind is missing")
	case strings.HasSuffix(head.Kind, "List") && (head.Kind == "List" || len(head.Items) > 0):
		for i := range head.Items {
			p.parseDocument(listItem(&head.Items[i], &head))
		}
		return // each item was validated separately
	case gvk.GroupKind() == schema.GroupKind{Group: gkeGroup, Kind: "ServiceExport"},
		relevant && gvk.Group == group && (builtin.Recognizes(gvk) || !builtin.IsGroupRegistered(group)):
		if value := p.parseObject(n, gvk); p.errorCount == errorsBefore {
			id := objectID{gvk.Kind, value.GetNamespace(), value.GetName()}
			p.objects = append(p.objects, &object{id, id, p.file, n.Line, value, p.sum})
			stored = value
		}
	case gvk.Kind == "Endpoints" && head.APIVersion == "v1":
		if value := p.parseObject(n, gvk); p.errorCount == errorsBefore {
			p.convertEndpoints(n, value)
		}
	case relevant && (gvk.Group == group || !strings.Contains(gvk.Group, ".") || builtin.IsGroupRegistered(gvk.Group)): // groups of CRDs have a dot
		p.errorf(lineOf(n, "kind"), "kind %q does not exist in %s: write apiVersion: %s", head.Kind, head.APIVersion, version)
	case !relevant && !builtin.Recognizes(gvk) && head.Kind != "ServiceImport":
		near, hint := suggest.Nearest(head.Kind, slices.Sorted(maps.Keys(apiVersions))), ""
		if near != "" && schema.FromAPIVersionAndKind(apiVersions[near], "").Group == gvk.Group {
			hint = ": did you mean " + near + "?"
		}
		isNotASCII := strings.ContainsFunc(head.Kind, func(r rune) bool { return r > unicode.MaxASCII }) // no CRD can have such a kind
		if hint != "" || isNotASCII || builtin.IsVersionRegistered(gvk.GroupVersion()) {
			p.errorf(lineOf(n, "kind"), "kind %q does not exist in %s%s", head.Kind, head.APIVersion, hint)
		}
	}
	if p.errorCount > errorsBefore {
		p.recordInvalid(&head, relevant || head.Kind == "Endpoints")
		return
	}
	p.checkPublishable(n, &head, stored)
	p.recordHint(n, &head)
}

// listItem returns an item of a list. It adds apiVersion and kind, which the items of a ServiceList omit.
func listItem(n *yaml.Node, list *header) *yaml.Node {
	kind := strings.TrimSuffix(list.Kind, "List")
	if kind == "" || n.Kind != yaml.MappingNode || lineOf(n, "kind") > 0 {
		return n
	}
	for _, text := range []string{"apiVersion", list.APIVersion, "kind", kind} {
		n.Content = append(n.Content, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text, Line: n.Line})
	}
	return n
}

// recordInvalid records an object with an error, so that its last valid version is kept.
func (p *parser) recordInvalid(head *header, known bool) {
	id := objectID{head.Kind, head.Metadata.Namespace, head.Metadata.Name}
	if !known {
		id.kind = ""
	}
	if !clusterScoped(id.kind) {
		id.namespace = cmp.Or(id.namespace, metav1.NamespaceDefault)
	}
	p.invalid = append(p.invalid, id)
	p.unparsed = p.unparsed || id.name == ""
	if id.kind == "" || slices.Contains(declaringKinds, id.kind) {
		p.unparsedTexts = append(p.unparsedTexts, []byte(id.name+" "+head.Metadata.Labels[discoveryv1.LabelServiceName]))
	}
}

func clusterScoped(kind string) bool { return kind == "Node" || kind == "ServiceCIDR" }

// parseObject decodes an object. It returns nil if that is not possible. Fields of CRDs are not known here.
func (p *parser) parseObject(n *yaml.Node, gvk schema.GroupVersionKind) metav1.Object {
	var fields map[string]any
	if err := n.Decode(&fields); err != nil {
		for text := range strings.SplitSeq(strings.TrimPrefix(err.Error(), "yaml: unmarshal errors:\n  "), "\n  ") {
			line, text := yamlError(text)
			p.errorf(line, "%s", text)
		}
		return nil
	}
	text, err := json.Marshal(fields)
	if err != nil {
		p.errorf(n.Line, "%v", err)
		return nil
	}
	p.sum = maphash.Bytes(seed, text)
	value := p.decode(n, gvk, text)
	if value == nil {
		return nil
	}
	if !clusterScoped(gvk.Kind) && value.GetNamespace() == "" {
		value.SetNamespace(metav1.NamespaceDefault)
	}
	if value.GetName() == "" {
		p.errorf(n.Line, "%s: metadata.name is empty", gvk.Kind)
	}
	return value
}
