package release

import (
	"go/ast"
	"go/constant"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
)

// This file collects the names in reports that users' scripts and alert routes match.

// outputs labels the structs that are printed as JSON. They are unexported, so only the sources have them.
var outputs = map[string]string{
	"cmd/isthmus.version":            "version",
	"cmd/isthmus.explanation":        "explain",
	"cmd/isthmus.failoverReport":     "failover check",
	"cmd/isthmus.hostReport":         "failover check HOST",
	"cmd/isthmus.nameServerReport":   "failover check HOST nameServers[]",
	"internal/tunnel/accesslog.line": "access log",
}

// output adds the fields of a type if it is one of the outputs.
func (l list) output(in string, declared *ast.TypeSpec) {
	label := outputs[in+"."+declared.Name.Name]
	definition, isStruct := declared.Type.(*ast.StructType)
	if label == "" || !isStruct {
		return
	}

	for _, field := range definition.Fields.List {
		if field.Tag != nil {
			name, _, _ := strings.Cut(reflect.StructTag(text(field.Tag)).Get("json"), ",")
			l.add("output", label, name)
		}
	}
}

// values adds the constants of a string type. The package is nil in releases that lack it.
func (l list) values(kind string, in *types.Package, typeName string) {
	if in == nil {
		return
	}
	for _, name := range in.Scope().Names() {
		if c, ok := in.Scope().Lookup(name).(*types.Const); ok && c.Type().String() == in.Path()+"."+typeName {
			l.add(kind, constant.StringVal(c.Val()))
		}
	}
}

var alertName = regexp.MustCompile(`- alert: (\w+)`)

// alerts reads the rules for Prometheus.
func (l list) alerts(dir string) error {
	rules, err := os.ReadFile(filepath.Join(dir, "overlays", "monitoring", "rules.yaml"))
	for _, found := range alertName.FindAllStringSubmatch(string(rules), -1) {
		l.add("alert", found[1])
	}
	return err
}
