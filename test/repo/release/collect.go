// Package release checks compatibility with the previous release: what its users have written keeps working, and its binary works
// with this one through an upgrade and a rollback.
//
// previous.txt names the release's commit and lists its public names. [Collect] makes such a list from a source tree and its binary.
// `make baseline` moves it to a new release.
package release

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/isthmus-dns/isthmus/test/lib/gosource"
)

const module = "github.com/isthmus-dns/isthmus/"

// list has one line for each thing: its kind, and the text that a user would write.
type list map[string]bool

func (l list) add(kind string, words ...string) { l[kind+" "+strings.Join(words, " ")] = true }

// Collect returns the sorted list of a source tree.
func Collect(tree, program string) ([]string, error) {
	l := list{}
	for _, collect := range []func() error{
		func() error { return l.commands(program, "") },
		func() error { return l.types(tree) },
		func() error { return l.sources(tree) },
		func() error { return l.chart(filepath.Join(tree, "deploy")) },
		func() error { return l.alerts(filepath.Join(tree, "deploy")) },
	} {
		if err := collect(); err != nil {
			return nil, err
		}
	}
	all := make([]string, 0, len(l))
	for line := range l {
		all = append(all, line)
	}
	slices.Sort(all)
	return all, nil
}

var (
	helpSection = regexp.MustCompile(`(?m)^(\S.*):\n((?:  .*\n?)+)`)
	helpCommand = regexp.MustCompile(`(?m)^  ([a-z][a-z-]*) `)
	helpFlag    = regexp.MustCompile(`(?:^|[ \[])(--?[a-z][a-z.-]*)\b`)
)

// commands reads the help texts of a command and those below it.
func (l list) commands(program, command string) error {
	out, err := exec.Command(program, append(strings.Fields(command), "--help")...).Output()
	if err != nil {
		return fmt.Errorf("isthmus%s --help: %w", command, err)
	}
	_, usage, _ := strings.Cut(string(out), "\nUsage:\n")
	usage, flags, _ := strings.Cut(usage, "\nFlags:\n")
	synopsis, _, _ := strings.Cut(usage, "\n")
	for line := range strings.Lines(synopsis + "\n" + flags) {
		line, _, _ = strings.Cut(strings.TrimLeft(line, " "), "   ") // the description
		for _, flag := range helpFlag.FindAllStringSubmatch(line, -1) {
			if flag[1] != "-h" && flag[1] != "--help" {
				l.add("command", "isthmus"+command, flag[1])
			}
		}
	}

	var names [][]string
	for _, section := range helpSection.FindAllStringSubmatch(usage, -1) {
		if heading := section[1]; heading != "Examples" && heading != "Aliases" { // the others are groups of commands
			names = append(names, helpCommand.FindAllStringSubmatch(section[2], -1)...)
		}
	}
	if command == "" {
		names = append(names, []string{"", "hello"}) // hidden, but connect runs it in Pods
	}
	for _, name := range names {
		l.add("command", "isthmus"+command, name[1])
		if err := l.commands(program, command+" "+name[1]); err != nil {
			return err
		}
	}
	return nil
}

// types reads the compiled packages: the structs behind YAML and JSON, and the constants in reports.
func (l list) types(tree string) error {
	patterns := []string{"./deploy"}
	for _, dir := range productDirs(tree) {
		patterns = append(patterns, "./"+dir+"/...")
	}
	packages, err := loadPackages(tree, patterns...)
	if err != nil {
		return err
	}
	for _, p := range packages {
		l.values(p)
	}

	const api = "internal/status/api"
	for _, root := range []struct{ kind, tag, in, name string }{
		{"watcher.yaml", "yaml", "internal/config", "Config"},
		{"/api/v1/status", "json", api, "Status"},
		{"/api/v1/services", "json", api, "Services"},
		{"/api/v1/gateways", "json", api, "Checks"},
		{"/api/v1/explain", "json", "routing/answer", "Explanation"},
		{"/api/v1/calls", "json", api, "Calls"},
		{"/api/v1/topology", "json", api, "Topology"},
		{"/api/v1/hosts", "json", api, "Hosts"},
		{"/api/v1/failover", "json", "internal/status/survival", "Page"},
		{"invitation", "json", "internal/cli/install", "Invitation"},
	} {
		p := packages[root.in]
		if p == nil || p.Scope().Lookup(root.name) == nil {
			return fmt.Errorf("%s.%s has moved: name the new type of %s in test/repo/release/collect.go", root.in, root.name, root.kind)
		}
		l.fields(root.kind, root.tag, "", p.Scope().Lookup(root.name).Type())
	}
	return nil
}

// productDirs returns those that a source tree has. The release has fewer.
func productDirs(tree string) []string {
	return slices.DeleteFunc(slices.Clone(gosource.ProductDirs), func(dir string) bool {
		_, err := os.Stat(filepath.Join(tree, dir))
		return errors.Is(err, fs.ErrNotExist)
	})
}

// loadPackages compiles packages of a source tree, and returns them by their path in the module.
func loadPackages(tree string, patterns ...string) (map[string]*types.Package, error) {
	command := exec.Command("go", append([]string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}, patterns...)...)
	command.Dir, command.Stderr = tree, os.Stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	files := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if name, file, _ := strings.Cut(strings.TrimSpace(line), " "); file != "" { // some have only tests
			files[name] = file
		}
	}
	load := importer.ForCompiler(token.NewFileSet(), "gc", func(name string) (io.ReadCloser, error) { return os.Open(files[name]) })
	packages := map[string]*types.Package{}
	for name := range files {
		if packages[strings.TrimPrefix(name, module)], err = load.Import(name); err != nil {
			return nil, err
		}
	}
	return packages, nil
}

// fields adds the tagged fields of a struct and those below them, as in import.rules[].bytes.
func (l list) fields(kind, tag, path string, t types.Type) {
	switch t := t.Underlying().(type) {
	case *types.Pointer:
		l.fields(kind, tag, path, t.Elem())
	case *types.Slice:
		l.fields(kind, tag, path+"[]", t.Elem())
	case *types.Map:
		l.fields(kind, tag, path+".*", t.Elem())
	case *types.Struct:
		for i := range t.NumFields() {
			name, option, _ := strings.Cut(reflect.StructTag(t.Tag(i)).Get(tag), ",")
			switch {
			case option == "inline" || name == "" && t.Field(i).Embedded():
				l.fields(kind, tag, path, t.Field(i).Type())
			case name != "" && name != "-":
				below := strings.TrimPrefix(path+"."+name, ".")
				l.add(kind, below)
				l.fields(kind, tag, below, t.Field(i).Type())
			}
		}
	}
}

// literals are texts in the source that users or clusters keep.
var literals = map[string]*regexp.Regexp{
	"annotation":  regexp.MustCompile(`^isthmus\.dev/[a-z-]+$|"isthmus\.dev/[a-z-]+"`), // not in messages, which may name one that is gone
	"http":        regexp.MustCompile(`^(GET|POST) /\S*$`),
	"environment": regexp.MustCompile(`\bISTHMUS_[A-Z_]+`),
	"stored":      regexp.MustCompile(`\bisthmus-[a-z-]*[a-z]\b|^[a-z]+\.yaml$`),
}

var (
	storedConst = regexp.MustCompile(`(File|Key|Magic)$`)
	// kubernetesName matches the kinds, Event reasons and condition reasons in discovery/kube.
	kubernetesName = regexp.MustCompile(`^([A-Z][a-z]+)+$`)
	metricName     = regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	// metricPrefix has the packages that name metrics by their last part.
	metricPrefix = map[string]string{"discovery/kube": "isthmus_kube_", "plugin/isthmus": "coredns_isthmus_"}
)

// sources reads the Go files of the program.
func (l list) sources(tree string) error {
	for _, top := range productDirs(tree) {
		err := filepath.WalkDir(filepath.Join(tree, top), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, ".pb.go") {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			in, err := filepath.Rel(tree, filepath.Dir(path))
			in = gosource.Owner(filepath.ToSlash(in))
			lists := gosource.StringLists(file)
			ast.Inspect(file, func(n ast.Node) bool { return l.node(in, lists, n) })
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (l list) node(in string, lists map[string][]string, n ast.Node) bool {
	switch n := n.(type) {
	case *ast.ImportSpec:
		return false
	case *ast.BasicLit:
		for kind, pattern := range literals {
			for _, found := range pattern.FindAllString(gosource.String(n), -1) {
				l.add(kind, strings.Trim(found, `"`))
			}
		}
		if in == "discovery/kube" && kubernetesName.MatchString(gosource.String(n)) {
			l.add("kubernetes", gosource.String(n))
		}
		if strings.HasPrefix(in, "internal/status") && statusCode.MatchString(gosource.String(n)) {
			l.add("code", gosource.String(n))
		}
	case *ast.TypeSpec:
		l.output(in, n)
	case *ast.ValueSpec:
		for i, name := range n.Names {
			if i < len(n.Values) && storedConst.MatchString(name.Name) && gosource.String(n.Values[i]) != "" {
				l.add("stored", strconv.Quote(gosource.String(n.Values[i])))
			}
			if i < len(n.Values) && in == "plugin/isthmus" && name.Name == "properties" {
				for _, property := range n.Values[i].(*ast.CompositeLit).Elts {
					l.add("corefile", "isthmus", gosource.String(property.(*ast.KeyValueExpr).Key))
				}
			}
		}
	case *ast.CallExpr:
		for i := 1; i < len(n.Args); i++ {
			if gosource.String(n.Args[i-1]) == "event" && gosource.String(n.Args[i]) != "" {
				l.add("audit", gosource.String(n.Args[i]))
			}
		}
		return !l.metric(in, lists, n)
	}
	return true
}

// metric adds a metric and its labels if a call makes one. All forms of it have the name, then the help, which is a
// sentence, then the labels.
func (l list) metric(in string, lists map[string][]string, call *ast.CallExpr) bool {
	texts := gosource.StringArguments(call, lists)
	for i := 1; i < len(texts); i++ {
		if help := texts[i]; metricName.MatchString(texts[i-1]) && strings.Contains(help, " ") && strings.HasSuffix(help, ".") {
			name := texts[i-1]
			if !strings.HasPrefix(name, "isthmus_") {
				name = metricPrefix[in] + name
			}
			l.add("metric", name)
			for _, label := range texts[i+1:] {
				l.add("metric", name+"{"+label+"}")
			}
			return true
		}
	}
	return false
}

// chart reads the schema of the chart's values.
func (l list) chart(dir string) error {
	type schema struct {
		Properties map[string]json.RawMessage
		Items      json.RawMessage
		Enum       []any
	}
	text, err := os.ReadFile(filepath.Join(dir, "values.schema.json"))
	if err != nil {
		return err
	}
	var walk func(path string, text json.RawMessage) error
	walk = func(path string, text json.RawMessage) error {
		var s schema
		if len(text) == 0 {
			return nil
		}
		if err := json.Unmarshal(text, &s); err != nil {
			return fmt.Errorf("values.schema.json: %s: %w", path, err)
		}
		for _, value := range s.Enum {
			l.add("chart", path, "=", strconv.Quote(fmt.Sprint(value)))
		}
		for name, below := range s.Properties {
			l.add("chart", strings.TrimPrefix(path+"."+name, "."))
			if err := walk(strings.TrimPrefix(path+"."+name, "."), below); err != nil {
				return err
			}
		}
		return walk(path+"[]", s.Items)
	}
	return walk("", text)
}
