package install

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

// TestAcceptedPeerNames: connect must not wait for a heartbeat that the cluster's own rules drop.
func TestAcceptedPeerNames(t *testing.T) {
	const seed = "192.0.2.9:7946"
	for name, tt := range map[string]struct{ allow, deny, want []string }{
		"no rules":          {want: []string{seed, "east", "test-1"}},
		"a denied name":     {deny: []string{"east"}, want: []string{seed, "test-1"}},
		"a denied pattern":  {deny: []string{"test-*"}, want: []string{seed, "east"}},
		"a list of allowed": {allow: []string{"east"}, want: []string{seed, "east"}},
		"deny wins":         {allow: []string{"*"}, deny: []string{"*"}, want: []string{seed}},
	} {
		t.Run(name, func(t *testing.T) {
			c := &cluster{}
			c.values = map[string]any{}
			c.peers = map[string]member{"east": {Address: "192.0.2.1:7946"}, "test-1": {Address: "192.0.2.2:7946"}, seed: {Address: seed}}
			values.AllowedClusters.Set(c.values, tt.allow)
			values.DeniedClusters.Set(c.values, tt.deny)
			require.Equal(t, tt.want, c.acceptedPeerNames())
		})
	}
}

// TestConcludeTest: the last line claims no more than the test has shown.
func TestConcludeTest(t *testing.T) {
	for name, tt := range map[string]struct {
		westExpose, eastExpose string
		isMasqueraded          bool
		want                   string
	}{
		"passed":          {"nodePort", "nodePort", false, "Passed: Pods in east, west reach each other. To export a Service"},
		"one is skipped":  {"nodePort", "none", false, "Passed in 1 of 2 directions. To test the others"},
		"all are skipped": {"none", "none", false, "Not tested: every direction was skipped. Fix"},
		"masqueraded":     {"nodePort", "nodePort", true, "Passed with a warning: the tunnel can't identify the Pods of west. Fix"},
	} {
		t.Run(name, func(t *testing.T) {
			west, _ := fakeCluster(t, "west")
			east, _ := fakeCluster(t, "east")
			values.ExposeMode.Set(west.values, tt.westExpose)
			values.ExposeMode.Set(east.values, tt.eastExpose)
			west.isMasqueraded = tt.isMasqueraded
			var out strings.Builder
			f := &fleet{Options: Options{Out: &out}, clusters: []*cluster{west, east}}

			require.NoError(t, f.concludeTest(nil))
			require.Contains(t, out.String(), "\n"+tt.want)
			require.NotContains(t, strings.TrimSpace(out.String()), "\n")
		})
	}

	t.Run("failed", func(t *testing.T) {
		err := new(fleet).concludeTest(errors.New("west: no response"))
		require.EqualError(t, err, "west: no response\nthe test failed: fix the cause above, and run it again")
	})

	t.Run("interrupted", func(t *testing.T) {
		require.Equal(t, kubeclient.ErrInterrupted, new(fleet).concludeTest(kubeclient.ErrInterrupted))
	})
}

func TestConnectNamesSkippedDirections(t *testing.T) {
	west, _ := fakeCluster(t, "west")
	east, _ := fakeCluster(t, "east")
	values.ExposeMode.Set(west.values, "nodePort")
	values.ExposeMode.Set(east.values, "nodePort")
	f := &fleet{clusters: []*cluster{west, east}}
	require.Contains(t, f.conclusion(), "\nConnected in ")

	values.ExposeMode.Set(east.values, "none")
	require.NotContains(t, f.conclusion(), "Connected")
	require.Regexp(t, `(?s)In 1 of 2 directions.*west can't test east, where exported Services get no gateway`, f.conclusion())
}
