package release

import (
	"cmp"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
)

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

func isInternal(path string) bool { return strings.Contains("/"+path+"/", "/internal/") }

// goAPI adds what Go code can rely on in the importable packages. The lines stay the same if a type moves behind an alias.
func (l list) goAPI(packages map[string]*types.Package) {
	var public []types.Object
	aliases := aliasNames{}
	for _, in := range slices.Sorted(maps.Keys(packages)) {
		// buf checks the generated code by its source.
		if strings.HasPrefix(in, "cmd/") || strings.HasSuffix(in, "/wire") || isInternal(in) {
			continue
		}
		scope := packages[in].Scope()
		for _, name := range scope.Names() {
			if object := scope.Lookup(name); object.Exported() {
				public = append(public, object)
				aliases.add(object)
			}
		}
	}
	for _, object := range public {
		name := strings.TrimPrefix(object.Pkg().Path(), module) + "." + object.Name()
		switch object := object.(type) {
		case *types.Func:
			l.add("go", name+aliases.signature(object))
		case *types.Const:
			l.add("go", name)
			l.add("go", name, aliases.format(object.Type()), "=", object.Val().ExactString())
		case *types.Var:
			l.add("go", name, aliases.format(object.Type()))
		default:
			l.goType(name, types.Unalias(object.Type()), aliases)
		}
	}
}

// goType adds the definition, fields and methods of a type.
func (l list) goType(name string, t types.Type, aliases aliasNames) {
	switch definition := t.Underlying().(type) {
	case *types.Struct:
		l.add("go", name, "struct")
		for field := range definition.Fields() {
			if field.Exported() {
				l.add("go", name+"."+field.Name(), aliases.format(field.Type()))
			}
		}
	case *types.Interface: // one more method would break its implementations
		var methods []string
		for m := range definition.Methods() {
			methods = append(methods, m.Name())
		}
		l.add("go", name, "interface{"+strings.Join(methods, ", ")+"}")
	default:
		l.add("go", name, aliases.format(definition))
	}
	if types.Comparable(t) {
		l.add("go", name, "is comparable")
	}
	for _, receiver := range []types.Type{t, types.NewPointer(t)} {
		for selection := range types.NewMethodSet(receiver).Methods() {
			if m := selection.Obj(); m.Exported() && m.Pkg() != nil && strings.HasPrefix(m.Pkg().Path(), module) {
				l.add("go", name+"."+m.Name()+aliases.signature(m))
				if receiver == t && !types.IsInterface(t) {
					l.add("go", name+"."+m.Name(), "has a value receiver")
				}
			}
		}
	}
}

// aliasNames maps the full names of internal types to the names that users know them by.
type aliasNames map[string]string

func (a aliasNames) add(object types.Object) {
	_, isType := object.(*types.TypeName)
	for alias, _ := object.Type().(*types.Alias); isType && alias != nil; alias, _ = alias.Rhs().(*types.Alias) { // an alias may name another one
		if target, ok := alias.Rhs().(interface{ Obj() *types.TypeName }); ok && target.Obj().Pkg() != nil && isInternal(target.Obj().Pkg().Path()) {
			a[target.Obj().Pkg().Path()+"."+target.Obj().Name()] = object.Pkg().Name() + "." + object.Name()
		}
	}
}

var internalType = regexp.MustCompile(regexp.QuoteMeta(module) + `[\w/]+\.\w+`)

// format prints a type with the names that users write. An internal type without an alias counts as one of the package above it.
func (a aliasNames) format(t types.Type) string {
	if s, ok := t.(*types.Signature); ok {
		t = withoutNames(s)
	}
	text := types.TypeString(t, func(p *types.Package) string {
		if strings.HasPrefix(p.Path(), module) && isInternal(p.Path()) {
			return p.Path()
		}
		return p.Name()
	})
	return internalType.ReplaceAllStringFunc(text, func(full string) string {
		above, _, _ := strings.Cut(full, "/internal/")
		return cmp.Or(a[full], path.Base(above)+path.Ext(full))
	})
}

func (a aliasNames) signature(function types.Object) string {
	return strings.TrimPrefix(a.format(function.Type()), "func")
}

// withoutNames removes the names of parameters and results, which callers don't use.
func withoutNames(s *types.Signature) *types.Signature {
	unnamed := func(t *types.Tuple) *types.Tuple {
		var out []*types.Var
		for v := range t.Variables() {
			out = append(out, types.NewParam(0, nil, "", v.Type()))
		}
		return types.NewTuple(out...)
	}
	return types.NewSignatureType(nil, nil, nil, unnamed(s.Params()), unnamed(s.Results()), s.Variadic())
}
