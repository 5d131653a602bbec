package main

import (
	"go/parser"
	"go/token"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFindDenseForms(t *testing.T) {
	for code, want := range map[string]string{
		"if named[key] = true; exists {}":           "side effect",
		"if n++; n > 1 {}":                          "side effect",
		"switch f(); x {}":                          "side effect",
		"if x, err = a, f(); err != nil {}":         "side effect",
		"x.cluster, x.all = b, append(x.all, b)":    "several assignments",
		"x = map[bool]int{true: 1, false: -1}[ok]":  "map[bool]",
		"if len(c) > 0 || fails && a > 0 && b {}":   "long condition",
		"ok := a && (b || c) && d && (e || f && g)": "long condition",
		"if err := f(); err != nil {}":              "",
		"if x, err = f(); err != nil {}":            "",
		"a, b = b, a":                               "",
		"a, b = f()":                                "",
		"a, b := f(), g()":                          "",
		"x = map[string]int{`a`: 1}[name]":          "",
		"if a || b && c {}":                         "",
		"if a && b && c && d && e {}":               "",
	} {
		t.Run(code, func(t *testing.T) {
			file, err := parser.ParseFile(token.NewFileSet(), "", "package p\nfunc _() {\n"+code+"\n}", 0)
			require.NoError(t, err)
			got := findDenseForms(file)
			if want == "" {
				require.Empty(t, got)
				return
			}
			require.NotEmpty(t, got)
			require.Contains(t, got[0].remedy, want)
		})
	}
}

func TestChangedLines(t *testing.T) {
	const diff = `--- a.go
+++ a.go
@@ -3 +3 @@ func f() {
-old
+new
@@ -9,2 +8,0 @@
-gone
-gone
@@ -20,0 +19,2 @@
+one
+two
--- deleted.go
+++ /dev/null
@@ -1 +0,0 @@
-package p
`
	require.Equal(t, map[string]map[int]bool{"a.go": {3: true, 19: true, 20: true}}, changedLines(diff))
}
