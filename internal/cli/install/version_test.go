package install

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

// TestUnknownValues: what another version has stored and this one does not know is dropped, each value for itself.
func TestUnknownValues(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for _, tt := range []struct{ stored, rest, dropped string }{
		{"{agent: {later: 1, zones: [corp.example]}}", "{agent: {zones: [corp.example]}}", "agent.later"},
		{"{later: {a: b}, mcs: true}", "{mcs: true}", "later"},
		{"{routing: {order: tides, failover: []}}", "{routing: {failover: []}}", "routing.order"},
		{"{import: {rules: [{clusters: [east], later: 1, bytes: 4MiB}]}}", "{import: {rules: [{clusters: [east], bytes: 4MiB}]}}", "import.rules.0.later"},
		{"{expose: {loadBalancer: {class: a, later: 1}}}", "{expose: {loadBalancer: {class: a}}}", "expose.loadBalancer.later"},
		{"{expose: bridge}", "{}", "expose"},
		{"{import: {rules: [{clusters: [east], octets: 4MiB}]}}", "{import: {rules: [{clusters: [east], octets: 4MiB}]}}", ""},
	} {
		t.Run(tt.stored, func(t *testing.T) {
			c, _ := fakeCluster(t, "west")
			want := newStored()
			require.NoError(t, want.read(map[string]string{"values.yaml": tt.rest}))
			require.NoError(t, c.restore(map[string]string{"values.yaml": tt.stored}))
			c.installed = true
			c.set(values.SplitImage("example.com/isthmus:v1"), "image")
			var out bytes.Buffer
			f := &fleet{Options: Options{Out: &out}, clusters: []*cluster{c}, start: time.Now()}
			require.NoError(t, f.chooseValues(false))
			for _, chosen := range []string{"image", "cluster", "clusterset", "namespace"} {
				delete(c.values, chosen)
			}
			require.Equal(t, want.values, c.values)
			if tt.dropped == "" {
				require.Empty(t, out.String())
			} else {
				require.Contains(t, out.String(), "does not know: "+tt.dropped+"\n")
			}
		})
	}
}

// TestDowngradeNeedsFlag: a cluster gets an older version only if the user asks for it.
func TestDowngradeNeedsFlag(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const before, later = "v0.0.0-20261224050133-335541af7eff", "v0.0.0-20261225050133-0123456789ab"
	for _, tt := range []struct{ was, is, image, next, want string }{
		{"", "v0.2.0", "v0.1.0", "v0.2.0", ""},
		{"v0.2.0", "v0.2.0", "v0.2.0", "v0.2.0", ""},
		{"v0.2.0", "v0.1.0", "v0.2.0", "v0.2.0", "connected by isthmus v0.2.0"},
		{later, before, "latest", "latest", "which is newer than this binary"},
		{before, later + "+dirty", "latest", "latest", ""},
		{"v0.2.0", "(devel)", "test", "test", ""},
		{"(devel)", "v0.2.0", "test", "test", ""},
		{"v0.2.0", "v0.2.0", "v0.2.0", "v0.1.0", "the image v0.1.0 is older than v0.2.0, which is installed"},
		{"v0.1.0", "v0.2.0", "v0.1.0", "v0.1.0", "set an image of v0.2.0 with --image"},
		{"v0.1.0", "v0.1.1-0.20261225050133-0123456789ab", "v0.1.0", "v0.1.0", ""}, // built by the user, with any tag
	} {
		t.Run(tt.was+" to "+tt.is+" "+tt.next, func(t *testing.T) {
			settle := func(downgrade bool) (*cluster, error) {
				c, _ := fakeCluster(t, "west")
				require.NoError(t, c.restore(map[string]string{"version": tt.was, "values.yaml": "{image: {repository: example.com/isthmus, tag: " + tt.image + "}}"}))
				f := &fleet{Options: Options{Out: io.Discard, Version: tt.is, Image: "example.com/isthmus:" + tt.next, Downgrade: downgrade}, clusters: []*cluster{c}, start: time.Now()}
				return c, f.chooseValues(true)
			}
			c, err := settle(false)
			if tt.want != "" {
				require.ErrorContains(t, err, tt.want)
				require.ErrorContains(t, err, "--downgrade")
				c, err = settle(true)
			}
			require.NoError(t, err)
			noted, err := c.configMap()
			require.NoError(t, err)
			require.Equal(t, tt.is, noted.Object["data"].(map[string]any)["version"])
		})
	}
}
