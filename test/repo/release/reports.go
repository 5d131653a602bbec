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

	"github.com/isthmus-dns/isthmus/test/lib/gosource"
)

// This file collects the names in reports that users' scripts and alert routes match.

// outputs labels the structs that are printed as JSON. They are unexported, so only the sources have them.
var outputs = map[string]string{
	"cmd/isthmus.version":          "version",
	"cmd/isthmus.explanation":      "explain",
	"cmd/isthmus.failoverReport":   "failover check",
	"cmd/isthmus.hostReport":       "failover check HOST",
	"cmd/isthmus.nameServerReport": "failover check HOST nameServers[]",
	"tunnel/accesslog.line":        "access log",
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
			name, _, _ := strings.Cut(reflect.StructTag(gosource.String(field.Tag)).Get("json"), ",")
			l.add("output", label, name)
		}
	}
}

// statusCode matches the codes that internal/status writes as literals, such as ClusterUnreachable.
var statusCode = regexp.MustCompile(`^([A-Z]+[a-z]+)+[A-Z]+[a-z]*$`)

// values adds a package's constants that are values in reports: the codes of status, and the enumerations of the failover check.
func (l list) values(in *types.Package) {
	for _, name := range in.Scope().Names() {
		c, isConst := in.Scope().Lookup(name).(*types.Const)
		if !isConst || c.Val().Kind() != constant.String || constant.StringVal(c.Val()) == "" {
			continue
		}

		switch kind := strings.TrimPrefix(c.Type().String(), module); {
		case strings.HasSuffix(kind, "/finding.Code"):
			l.add("code", constant.StringVal(c.Val()))
		case strings.HasPrefix(kind, "internal/status/survival."):
			l.add("failover", constant.StringVal(c.Val()))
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
