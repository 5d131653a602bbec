package values

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseValuesErrors(t *testing.T) {
	for _, tt := range []struct{ name, text, expose, want string }{
		{"flag", "", "Tunnel", `--expose: unknown value "Tunnel": did you mean "tunnel"?`},
		{"flag without a near value", "", "everywhere", `--expose: unknown value "everywhere": want one of none, tunnel, nodePort, loadBalancer`},
		{"enum in oneOf", "mcs: true\nexpose: Tunnel", "", `v.yaml:2: expose: unknown value "Tunnel": did you mean "tunnel"?`},
		{"field in oneOf", "expose:\n  loadBalancer:\n    klass: a", "", `v.yaml:3: expose.loadBalancer: unknown field "klass": did you mean "class"?`},
		{"type in oneOf", "expose:\n  gateway: 1", "", "v.yaml:2: expose.gateway: want a string, got 1"},
		{"no alternative", "expose: [tunnel]", "", "v.yaml:1: expose: want a string or fields, got a list"},
		{"two forms", "expose: {gateway: a/b, loadBalancer: {}}", "", "v.yaml:1: expose: has 2 fields: give at most 1"},
		{"top-level field", "\ntunel: {}", "", `v.yaml:2: unknown field "tunel": did you mean "tunnel"?`},
		{"scalar for fields", "tunnel: true", "", "v.yaml:1: tunnel: want fields, got true"},
		{"range", "gossipService:\n  nodePort: 7000000", "", "v.yaml:2: gossipService.nodePort: want at most 65535, got 7000000"},
		{"list item", "gateways:\n- port: 80\n- port: http", "", `v.yaml:3: gateways[1].port: want an integer, got "http"`},
		{"empty string", "image: {repository: ''}", "", "v.yaml:1: image.repository: is empty: give a value or remove the field"},
		{"behind an alias", "agent: &a {replica: 1}\ntunnel: *a", "", `v.yaml:2: tunnel: unknown field "replica": did you mean "replicas"?`},
		{"all errors by line", "tunnel: 1\nimage: 2", "", "v.yaml:1: tunnel: want fields, got 1\nv.yaml:2: image: want fields, got 2"},
		{"not a mapping", "- a", "", "v.yaml:1: want fields, got text or a list"},
		{"syntax", "mcs: true\na: b: c", "", "v.yaml:2: mapping values are not allowed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("v.yaml", []byte(tt.text), tt.expose)
			require.ErrorContains(t, err, tt.want)
			require.NotContains(t, err.Error(), "oneOf")
		})
	}
}

func TestSyntaxErrorsHideValues(t *testing.T) {
	for _, text := range []string{`--- {proxy: {url: "http://u:hunter2@h"}}`, "a: {{ hunter2 }}", "a: !!int hunter2", "{~: hunter2}"} {
		_, err := Parse("v.yaml", []byte(text), "")
		require.ErrorContains(t, err, "v.yaml:1: ")
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestParseValuesBounds(t *testing.T) {
	for text, want := range map[string]string{
		strings.Repeat("mcs: true\n", 2001):                       "v.yaml:1: a mapping has more than 2000 keys",
		strings.Repeat("mcs: true\n---\n", 101):                   "v.yaml: has more than 100 documents",
		"a: &a [*a]":                                              "v.yaml:1: nested deeper than 100 levels",
		"mcs: true\n---\nmsc: true":                               `v.yaml:3: unknown field "msc"`,
		"gateways: [" + strings.Repeat("{other: 1}, ", 500) + "]": "v.yaml: has more problems",
	} {
		_, err := Parse("v.yaml", []byte(text), "")
		require.ErrorContains(t, err, want)
		require.LessOrEqual(t, strings.Count(err.Error(), "\n"), 20)
	}
}

func TestParseValues(t *testing.T) {
	for _, tt := range []struct {
		name, text, expose string
		want               map[string]any
	}{
		{"nothing", "", "", map[string]any{}},
		{"only comments", "# later\n", "none", map[string]any{"expose": "none"}},
		{"the flag overrides the file", "expose: Invalid", "tunnel", map[string]any{"expose": "tunnel"}},
		{"null is kept for Helm", "security: null\nimage: {tag: }", "", map[string]any{"security": nil, "image": map[string]any{"tag": nil}}},
		{"the last key wins, as in Helm", "mcs: false\nmcs: true", "", map[string]any{"mcs": true}},
		{
			"documents are merged, as in Helm", "image: {tag: a}\nmcs: false\n---\nmcs: true\n---\n", "",
			map[string]any{"mcs": true, "image": map[string]any{"tag": "a"}},
		},
		{"YAML 1.1, as in Helm", "mcs: yes", "", map[string]any{"mcs": true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := Parse("v.yaml", []byte(tt.text), tt.expose)
			require.NoError(t, err)
			require.Equal(t, tt.want, got)
		})
	}
}

// TestParseValuesChartDefaults: users start from a copy of the chart's values.yaml.
func TestParseValuesChartDefaults(t *testing.T) {
	text, err := os.ReadFile("../../../../deploy/values.yaml")
	require.NoError(t, err)
	_, err = Parse("values.yaml", bytes.Replace(text, []byte(`clusterset: ""`), []byte("clusterset: prod"), 1), "")
	require.NoError(t, err)
}

func TestParseValuesHidesSecrets(t *testing.T) {
	for _, text := range []string{
		"proxy: http://me:hunter2@proxy.example",
		"proxy: me:hunter2",
		"proxy: {url: http://me:a,hunter2@proxy.example}",
		"via: http://me:hunter2%zz@proxy.example",
		"tls: |\n  -----BEGIN PRIVATE KEY-----\n  hunter2",
		"-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
		"hunter2",
	} {
		_, err := Parse("v.yaml", []byte(text), "")
		require.Error(t, err, text)
		require.NotContains(t, err.Error(), "hunter2")
	}
}
