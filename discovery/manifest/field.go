package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	kjson "sigs.k8s.io/json"

	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// decode converts an object to its Go type. n is the same object as a YAML node, for the line numbers of errors.
func (p *parser) decode(n *yaml.Node, gvk schema.GroupVersionKind, text []byte) metav1.Object {
	typed, _ := builtin.New(gvk)
	if typed == nil {
		custom := &unstructured.Unstructured{}
		if err := custom.UnmarshalJSON(text); err != nil {
			p.errorf(n.Line, "%v", err)
			return nil
		}
		return custom
	}
	value := typed.(metav1.Object)
	unknown, err := kjson.UnmarshalStrict(text, value)
	if err != nil {
		line, problem := describeDecodeError(n, err)
		p.errorf(line, "%s", problem)
		return nil
	}
	for _, err := range unknown {
		field, ok := errors.AsType[kjson.FieldError](err)
		if !ok {
			continue
		}
		path := indexPattern.ReplaceAllString(field.FieldPath(), "")
		line := cmp.Or(lineOf(n, path), n.Line)
		hint := suggest.Invisible([]byte(path), 1)
		if hint == "" && value.GetUID() == "" { // an API server has no misspelt fields, but may be newer
			hint = suggestField(reflect.TypeOf(value), path)
		}
		if hint != "" {
			p.errorf(line, "%v: %s", err, hint)
		} else if len(p.notes) < maxProblems {
			p.notes = append(p.notes, Problem{p.file, line, fmt.Sprintf("%.300s is ignored", err)})
		}
	}
	return value
}

// describeDecodeError says where in an object the JSON decoder has failed, and why.
func describeDecodeError(n *yaml.Node, err error) (line int, text string) {
	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok || typeErr.Type == nil {
		return n.Line, err.Error()
	}

	is, _, _ := strings.Cut(typeErr.Value, " ")
	path := embeddedPattern.ReplaceAllString(typeErr.Field, "")
	key, found := findField(n, path, yamlTags[is])
	text = fmt.Sprintf("field %s: is a %s, want %s%s", path, typeErr.Value, typeErr.Type, typeHint(typeErr.Type, found))
	return cmp.Or(key, n).Line, text
}

// typeHint suggests how to write a value of a type.
func typeHint(want reflect.Type, n *yaml.Node) string {
	switch {
	case want.Kind() == reflect.String:
		return " (put it in quotes)"
	case n != nil && n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle) != 0:
		return " (remove the quotes)"
	case want.Kind() == reflect.Bool && n != nil && slices.Contains([]string{"yes", "y", "on"}, strings.ToLower(n.Value)):
		return " (write true)"
	case want.Kind() == reflect.Bool && n != nil && slices.Contains([]string{"no", "n", "off"}, strings.ToLower(n.Value)):
		return " (write false)"
	}
	return ""
}

// suggestField suggests a replacement for an unknown field. It returns "" if the field resembles none: then it may belong to an older or newer
// Kubernetes version.
func suggestField(t reflect.Type, path string) string {
	at := strings.LastIndexByte(path, '.') + 1
	var beside []string
	elsewhere := ""
	for _, known := range fieldPaths(t, "") {
		last := strings.LastIndexByte(known, '.') + 1
		if known[:last] == path[:at] {
			beside = append(beside, known[last:])
		} else if known[last:] == path[at:] {
			elsewhere = cmp.Or(elsewhere, known)
		}
	}
	if near := cmp.Or(suggest.Nearest(path[at:], beside), elsewhere); near != "" {
		return "did you mean " + near + "?"
	}
	return ""
}

// fieldPaths returns the fields of a type as they are in a manifest, such as spec.ports.name.
func fieldPaths(t reflect.Type, above string) (out []string) {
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
			out = append(append(out, above+name), fieldPaths(field.Type, above+name+".")...)
		case field.Anonymous:
			out = append(out, fieldPaths(field.Type, above)...)
		}
	}
	return out
}

// indexPattern matches list indexes, which findField does not accept in a path.
var indexPattern = regexp.MustCompile(`\[\d+\]`)

// embeddedPattern matches the names of embedded Go types, which the decoder puts into a path although no manifest has them.
var embeddedPattern = regexp.MustCompile(`\b[A-Z]\w*\.`)

// yamlTags are YAML's names of JSON's types.
var yamlTags = map[string]string{"string": "!!str", "bool": "!!bool", "number": "!!int", "array": "!!seq", "object": "!!map"}

// lineOf returns the line of the first field with a path such as spec.ports.name, 0 if there is none.
func lineOf(n *yaml.Node, path string) int {
	if key, _ := findField(n, path, ""); key != nil {
		return key.Line
	}
	return 0
}

// findField returns the first field with a path, and with a tag if that isn't empty. Errors of type name only the map that a value is
// in, so what is below the path counts, too. The key of an item is the item.
func findField(n *yaml.Node, path, tag string) (key, value *yaml.Node) {
	for i, value := range n.Content {
		rest, key := path, value
		if n.Kind == yaml.MappingNode {
			if i%2 == 0 {
				continue // a key
			}
			key = n.Content[i-1]
			below, found := strings.CutPrefix(path+".", key.Value+".")
			if path != "" && !found {
				continue
			}
			rest = strings.Trim(below, ".")
		}
		if rest == "" && (tag == "" || value.ShortTag() == tag) {
			return key, value
		}
		if key, value := findField(value, rest, tag); key != nil {
			return key, value
		}
	}
	return nil, nil
}
