package values

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

func TestZones(t *testing.T) {
	for _, tt := range []struct {
		name  string
		zones []any
		want  []string
	}{
		{"the chart's default", nil, []string{"global"}},
		{"another one", []any{"Global.Example.com."}, []string{"global.example.com"}},
		{"two, and addresses", []any{"10.0.0.0/8", "in-addr.arpa", "global", "clusterset.local", "global.", "."}, []string{"global", "clusterset.local"}},
		{"only what is not forwarded", []any{".", "10.in-addr.arpa."}, []string{"global"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			values := map[string]any{}
			if tt.zones != nil {
				values["agent"] = map[string]any{"zones": tt.zones}
			}
			require.Equal(t, tt.want, Zones(values))
		})
	}
	agent := func(key string, value any) map[string]any {
		return map[string]any{"mcs": true, "agent": map[string]any{key: value}}
	}
	require.Equal(t, []string{"global", "clusterset.local"}, ForwardedZones(map[string]any{"mcs": true}))
	require.Equal(t, []string{"clusterset.local", "a.example"}, ForwardedZones(agent("zones", []any{"clusterset.local", "a.example"})))
	require.Equal(t, []string{"global"}, ForwardedZones(agent("corefile", ". {\n}\n")), "the user's own agents may not have the zone")
}

func TestSplitImage(t *testing.T) {
	for name, want := range map[string][3]string{
		"isthmus":                              {"isthmus", "latest", ""},
		"registry:5000/a/isthmus":              {"registry:5000/a/isthmus", "latest", ""},
		"isthmus@sha256:012345":                {"isthmus", "", "sha256:012345"},
		"registry:5000/a/isthmus:v1":           {"registry:5000/a/isthmus", "v1", ""},
		"example.com/isthmus:v1@sha256:012345": {"example.com/isthmus", "v1", "sha256:012345"},
	} {
		require.Equal(t, map[string]any{"repository": want[0], "tag": want[1], "digest": want[2]}, SplitImage(name))
	}
}

// TestKeysMatchSchema fails for a key that the chart does not have, or has with another type.
func TestKeysMatchSchema(t *testing.T) {
	source, err := os.ReadFile("values.go")
	require.NoError(t, err)
	keys := regexp.MustCompile(`Key\[(\S+)\] += "(\S+)"`).FindAllStringSubmatch(string(source), -1)
	require.NotEmpty(t, keys)
	root, _, err := compileSchema()
	require.NoError(t, err)
	want := map[string]string{"string": "string", "bool": "boolean", "float64": "integer", "[]any": "array", "[]string": "array", "map[string]any": "object"}
	for _, key := range keys {
		got := typesAt(root, strings.Split(key[2], "."))
		require.NotEmpty(t, got, key[2])
		if key[1] != "any" {
			require.Contains(t, got, want[key[1]], key[2])
		}
	}
}

// typesAt returns the JSON types that a schema allows at a path.
func typesAt(s *jsonschema.Schema, path []string) (types []string) {
	if s == nil {
		return nil
	}
	for _, other := range slices.Concat(s.OneOf, s.AnyOf, []*jsonschema.Schema{s.Ref}) {
		types = append(types, typesAt(other, path)...)
	}
	switch {
	case len(path) > 0:
		return append(types, typesAt(s.Properties[path[0]], path[1:])...)
	case s.Types != nil:
		return append(types, s.Types.ToStrings()...)
	case s.Enum != nil:
		return append(types, "string")
	}
	return types
}

func TestKeyPresence(t *testing.T) {
	for text, want := range map[string]struct{ has, set, found bool }{
		"{}":                       {},
		"tunnel: null":             {},
		"tunnel: true":             {},
		"tunnel: {enabled: null}":  {has: true},
		"tunnel: {enabled: maybe}": {has: true, set: true},
		"tunnel: {enabled: false}": {true, true, true},
	} {
		var in map[string]any
		require.NoError(t, yaml.Unmarshal([]byte(text), &in))
		got := want
		got.has, got.set = TunnelEnabled.Has(in), TunnelEnabled.IsSet(in)
		_, got.found = TunnelEnabled.Lookup(in)
		require.Equal(t, want, got, text)
	}
}

// TestKeyStoredForm: other releases read what is stored, and values without a key stay.
func TestKeyStoredForm(t *testing.T) {
	in := map[string]any{"gossip": map[string]any{"later": "x"}}
	Seeds.Set(in, nil)
	RelayPort.Set(in, 443)
	TunnelEnabled.Set(in, true)
	TunnelEnabled.Delete(in)
	Relay.Copy(in, map[string]any{"relay": nil})
	Via.Copy(in, nil)
	got, err := yaml.Marshal(in)
	require.NoError(t, err)
	require.Equal(t, "gossip:\n  join: []\n  later: x\ngossipService:\n  relayPort: 443\nrelay: null\ntunnel: {}\n", string(got))
}
