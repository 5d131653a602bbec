package install

import (
	"bytes"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// TestMissingImageCreatesNoCA: a command without an image ends before it creates a CA.
func TestMissingImageCreatesNoCA(t *testing.T) {
	c, _ := fakeCluster(t, "west")
	delete(c.values, "image")
	f := &fleet{Options: Options{Out: io.Discard, PKI: pki.Dir(filepath.Join(t.TempDir(), "pki"))}, clusters: []*cluster{c}}
	require.ErrorContains(t, f.prepare(true), "--image is missing")
	require.NoDirExists(t, string(f.PKI))
}

// TestChooseValuesInvalid: they are refused before anything changes, with what is wrong.
func TestChooseValuesInvalid(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for _, tt := range []struct {
		given map[string]any
		want  string
	}{
		{map[string]any{"clusterset": "PROD"}, "clusterset"},
		{map[string]any{"gossip": "east:7946"}, "/gossip"},
		{map[string]any{"namespace": true}, "/namespace"},
		{map[string]any{"agent": map[string]any{"later": "1"}}, "'later' not allowed"},
		{map[string]any{"import": map[string]any{"clusters": map[string]any{"allow": []any{"a b"}}}}, "import.clusters.allow"},
		{map[string]any{"gateways": []any{map[string]any{"addresses": []any{"2001:db8:::1"}}}}, "watcher.yaml"}, // the chart lets it pass
	} {
		c, _ := fakeCluster(t, "west")
		f := &fleet{Options: Options{Out: io.Discard, Values: tt.given}, clusters: []*cluster{c}}
		require.ErrorContains(t, f.chooseValues(true), tt.want)
	}
}

// TestZone: all clusters of a clusterset have one zone.
func TestZone(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	installed := func(name, zone string, peers ...string) *cluster {
		c, _ := fakeCluster(t, name)
		c.installed = true
		values := "image: {repository: isthmus}"
		if zone != "" {
			values += "\nagent: {zones: [" + zone + "]}"
		}
		require.NoError(t, c.restore(map[string]string{"values.yaml": values}))
		for _, peer := range peers {
			c.peers[peer] = member{Address: "192.0.2.1:7946"}
		}
		return c
	}
	fresh := func(name string) *cluster {
		c, _ := fakeCluster(t, name)
		return c
	}
	for _, tt := range []struct {
		name, flag string
		clusters   []*cluster
		want       string // the zone, or the problem
		warns      bool
	}{
		{"new", "", []*cluster{fresh("west"), fresh("east")}, "global", true},
		{"new, with a zone", "global.example.com", []*cluster{fresh("west"), fresh("east")}, "global.example.com", false},
		{"not a zone", "example .com {", []*cluster{fresh("west")}, "want a domain that you own", false},
		{"one more", "", []*cluster{fresh("east"), installed("west", "corp.example", "central")}, "corp.example", false},
		{"one more, with another zone", "other.example", []*cluster{fresh("east"), installed("west", "corp.example", "central")}, "add central with --context", false},
		{"all get another zone", "other.example", []*cluster{installed("east", "corp.example", "west"), installed("west", "corp.example", "east")}, "other.example", false},
		{"two that differ", "", []*cluster{installed("east", ""), installed("west", "corp.example")}, "west has corp.example: all clusters of a clusterset need the same", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var out bytes.Buffer
			f := &fleet{Options: Options{Out: &out, Zone: tt.flag, PKI: pki.Dir(t.TempDir())}, clusters: tt.clusters, start: time.Now()}
			if err := f.prepare(true); err != nil {
				require.ErrorContains(t, err, tt.want)
				return
			}
			for _, c := range f.clusters {
				require.Equal(t, tt.want, c.zone())
				require.Equal(t, "hello-"+c.Name+".isthmus-test."+tt.want, f.site(c).Host())
			}
			require.Equal(t, tt.warns, bytes.Contains(out.Bytes(), []byte("--zone global.example.com")), out.String())
		})
	}
}
