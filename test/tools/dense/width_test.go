package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFindLongLines(t *testing.T) {
	long := strings.Repeat("x", 141)
	for name, tt := range map[string]struct {
		code string
		want []int
	}{
		"140 columns":              {long[1:], nil},
		"141 columns":              {"a\n" + long, []int{2}},
		"a tab has four columns":   {"\t" + long[4:], []int{1}},
		"a character has one":      {"// " + strings.Repeat("µ", 137), nil},
		"comment":                  {`// "` + long + `"`, []int{1}},
		"string as last argument":  {"f(a,\n\"" + long + `")`, nil},
		"string constant":          {`const a = "` + long + `"`, nil},
		"inside a raw string":      {"f(a, `\n" + long + "\n`, b)", nil},
		"code after a raw string":  {"f(`\n`, a, " + long + ")", []int{2}},
		"string among other code":  {`f(a, "` + long + `")`, []int{1}},
		"string and a long remark": {`"a" // ` + long, []int{1}},
		"two strings":              {`"a", "` + long + `",`, []int{1}},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, tt.want, findLongLines([]byte(tt.code))) })
	}
}

func TestOnlyChangedLinesCount(t *testing.T) {
	source := "package p\n" + strings.Repeat("// "+strings.Repeat("x", 140)+"\n", 2)
	got, err := checkFile("a.go", []byte(source), map[int]bool{1: true, 3: true})
	require.NoError(t, err)
	require.Len(t, got, 1)
	require.Contains(t, got[0], "a.go:3: the line is wider than 140 columns")
}
