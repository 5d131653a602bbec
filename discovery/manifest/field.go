package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kjson "sigs.k8s.io/json"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
	"github.com/isthmus-dns/isthmus/internal/pkg/yamlfile"
)

// This file decodes an object into its Go type, and explains wrong and unknown fields with their lines. The JSON decoder finds
// the errors, but knows no lines, so its field paths, such as spec.ports.name, are looked up in the object's YAML node.

var (
	// indexPattern matches list indexes, which findField does not accept in a path.
	indexPattern = regexp.MustCompile(`\[\d+\]`)
	// embeddedPattern matches the names of embedded Go types, which the decoder puts into a path although no manifest has them.
	embeddedPattern = regexp.MustCompile(`\b[A-Z]\w*\.`)
	// jsonTypes are JSON's names of YAML's types.
	jsonTypes = map[string]string{
		"!!str": "string", "!!bool": "bool", "!!int": "number", "!!float": "number", "!!seq": "array", "!!map": "object",
	}
)

// decode converts an object from JSON to its Go type, and records its errors. n is the same object as a YAML node. It returns
// nil if the object can't be decoded at all.
func (p *parser) decode(n *yaml.Node, gvk schema.GroupVersionKind, text []byte) metav1.Object {
	typed, _ := builtin.New(gvk)
	if typed == nil { // a CRD, whose fields are not known here
		custom := &unstructured.Unstructured{}
		if err := custom.UnmarshalJSON(text); err != nil {
			p.errorf(n.Line, "%v", err)
			return nil
		}
		return custom
	}

	value := typed.(metav1.Object)
	unknownFields, err := kjson.UnmarshalStrict(text, value)
	if err != nil {
		line, problem := describeDecodeError(n, err)
		p.errorf(line, "%s", problem)
		return nil
	}

	for _, err := range unknownFields {
		p.recordUnknownField(n, value, err)
	}
	return value
}

// recordUnknownField records an error for a field that looks like a typo. Any other field gets only a note, because it may
// belong to an older or newer Kubernetes version.
func (p *parser) recordUnknownField(n *yaml.Node, value metav1.Object, err error) {
	field, ok := errors.AsType[kjson.FieldError](err)
	if !ok {
		return
	}
	path := indexPattern.ReplaceAllString(field.FieldPath(), "")
	line := cmp.Or(lineOf(n, path), n.Line)

	// The name may only look right, because it contains a character such as a zero-width space.
	correction := yamlfile.Invisible(path)

	isFromAPIServer := value.GetUID() != "" // an API server has no misspelt fields, but may be newer
	if correction == "" && !isFromAPIServer {
		correction = suggestField(reflect.TypeOf(value), path)
	}

	if correction != "" {
		p.errorf(line, "%v: %s", err, correction)
	} else if len(p.content.notes) < maxProblems {
		p.content.notes = append(p.content.notes, Problem{p.file, line, fmt.Sprintf("%.300s is ignored", err)})
	}
}

// suggestField suggests a replacement for an unknown field of a type: a similar name at the same level, or else the same name
// at another level. It returns "" if there is neither.
func suggestField(t reflect.Type, path string) string {
	parent, name := splitPath(path)
	var siblings []string
	sameNameElsewhere := ""
	for _, known := range fieldPaths(t, "") {
		switch knownParent, knownName := splitPath(known); {
		case knownParent == parent:
			siblings = append(siblings, knownName)
		case knownName == name && sameNameElsewhere == "":
			sameNameElsewhere = known
		}
	}

	if near := cmp.Or(suggest.Nearest(name, siblings), sameNameElsewhere); near != "" {
		return "did you mean " + near + "?"
	}
	return ""
}

// splitPath splits a field path after its last dot.
func splitPath(path string) (parent, name string) {
	i := strings.LastIndexByte(path, '.') + 1
	return path[:i], path[i:]
}

// fieldPaths returns the paths of all fields of a type as they are in a manifest. It puts prefix before each path.
func fieldPaths(t reflect.Type, prefix string) (paths []string) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil
	}

	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case name != "" && name != "-":
			paths = append(paths, prefix+name)
			paths = append(paths, fieldPaths(field.Type, prefix+name+".")...)
		case field.Anonymous:
			paths = append(paths, fieldPaths(field.Type, prefix)...)
		}
	}
	return paths
}

// describeDecodeError says where in an object the JSON decoder has failed, and why.
func describeDecodeError(n *yaml.Node, err error) (line int, problem string) {
	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok || typeErr.Type == nil {
		return n.Line, err.Error()
	}

	path := embeddedPattern.ReplaceAllString(typeErr.Field, "")
	key, value := findField(n, path, func(value *yaml.Node) bool { return fitsDescription(value, typeErr.Value) })
	problem = fmt.Sprintf("field %s: is a %s, want %s%s", path, typeErr.Value, typeErr.Type, typeHint(typeErr.Type, value))
	return cmp.Or(key, n).Line, problem
}

// fitsDescription reports whether a value is what the JSON decoder describes: a type, or a certain number, as in "number 1.5".
func fitsDescription(value *yaml.Node, description string) bool {
	jsonType, numberText, hasNumber := strings.Cut(description, " ")
	if jsonTypes[value.ShortTag()] != jsonType {
		return false
	}
	if !hasNumber {
		return true
	}

	var written float64 // YAML has other ways than JSON to write a number
	described, err := strconv.ParseFloat(numberText, 64)
	return err == nil && value.Decode(&written) == nil && written == described
}

// typeHint suggests how to write a value so that it has the wanted type. value may be nil.
func typeHint(want reflect.Type, value *yaml.Node) string {
	switch {
	case want.Kind() == reflect.String:
		return " (put it in quotes)"
	case value == nil:
		return ""
	case isStringOnlyByQuotes(value):
		return " (remove the quotes)"
	case want.Kind() == reflect.Bool && slices.Contains([]string{"yes", "y", "on"}, strings.ToLower(value.Value)):
		return " (write true)"
	case want.Kind() == reflect.Bool && slices.Contains([]string{"no", "n", "off"}, strings.ToLower(value.Value)):
		return " (write false)"
	}
	return ""
}

// isStringOnlyByQuotes reports whether a value is quoted, and would have another type without its quotes.
func isStringOnlyByQuotes(value *yaml.Node) bool {
	unquoted := yaml.Node{Kind: yaml.ScalarNode, Value: value.Value}
	return value.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle) != 0 && unquoted.ShortTag() != "!!str"
}

// lineOf returns the line of the first field with a path, 0 if there is none.
func lineOf(n *yaml.Node, path string) int {
	anyValue := func(*yaml.Node) bool { return true }
	if key, _ := findField(n, path, anyValue); key != nil {
		return key.Line
	}
	return 0
}

// findField returns the key and the value of the first field at or below a path whose value matches, or nil. A path has no
// list indexes: spec.ports.name finds the name of the first port that has one. For a list item, both results are the item.
//
// The search goes on below the path, because the decoder's error about a value in a map names only the map, such as
// metadata.annotations.
func findField(n *yaml.Node, path string, matches func(*yaml.Node) bool) (key, value *yaml.Node) {
	for childKey, child := range children(n) {
		restOfPath := path // a list item uses up nothing of the path
		if n.Kind == yaml.MappingNode {
			rest, isOnPath := cutKey(path, childKey.Value)
			if !isOnPath {
				continue
			}
			restOfPath = rest
		}

		if restOfPath == "" && matches(child) {
			return childKey, child
		}
		if key, value := findField(child, restOfPath, matches); key != nil {
			return key, value
		}
	}
	return nil, nil
}

// children yields the keys and values of a map. The items of a list have no keys, so each stands for its own.
func children(n *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		nodesPerEntry := 1
		if n.Kind == yaml.MappingNode {
			nodesPerEntry = 2 // keys and values alternate
		}
		for entry := range slices.Chunk(n.Content, nodesPerEntry) {
			if !yield(entry[0], entry[len(entry)-1]) {
				return
			}
		}
	}
}

// cutKey removes a map's key, which may contain dots, from the start of a path. Below the end of a path, every key is on it.
func cutKey(path, key string) (rest string, isOnPath bool) {
	if path == "" || path == key {
		return "", true
	}
	return strings.CutPrefix(path, key+".")
}

// decodeIfHTTPRoute converts an HTTPRoute to its Go type, which package export needs. The parser leaves all custom resources
// unstructured. Any other value, including nil, is returned as it is.
func decodeIfHTTPRoute(value metav1.Object) (metav1.Object, error) {
	custom, isCustom := value.(*unstructured.Unstructured)
	if !isCustom || custom.GetKind() != "HTTPRoute" {
		return value, nil
	}

	text, err := json.Marshal(custom)
	if err != nil {
		return nil, err
	}
	var used struct { // of the metadata only the annotations, because package kube tolerates wrong types in the rest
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
