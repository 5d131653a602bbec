package install

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/internal/cli/pki"
)

// connectRun is the command line of one `isthmus connect`.
type connectRun struct {
	noTunnel *bool
	values   string
	relays   []string
}

// prepareRun makes connect's choices for clusters with these ConfigMaps, of which a new cluster has none.
func prepareRun(t *testing.T, pkiDir pki.Dir, run connectRun, configMaps ...map[string]string) (*fleet, error) {
	t.Helper()
	f := &fleet{Options: Options{Out: &strings.Builder{}, PKI: pkiDir, Image: "example.com/isthmus:v1"}}
	f.NoTunnel = run.noTunnel
	f.Relays = run.relays
	require.NoError(t, yaml.Unmarshal([]byte(run.values), &f.Values))

	for i, data := range configMaps {
		c, _ := fakeCluster(t, []string{"west", "east"}[i])
		c.installed = data != nil
		if c.installed {
			require.NoError(t, c.restore(data))
		}
		f.clusters = append(f.clusters, c)
	}

	if err := f.prepare(true); err != nil {
		return nil, err
	}
	return f, f.inTurn(f.exposeServices)(t.Context())
}

func configMapOf(t *testing.T, c *cluster) map[string]string {
	t.Helper()
	object, err := c.configMap()
	require.NoError(t, err)
	data, _, err := unstructured.NestedStringMap(object.Object, "data")
	require.NoError(t, err)
	return data
}

// tunnelObjects returns the cluster's Deployments and ClusterRoles that only the tunnel's features need.
func tunnelObjects(t *testing.T, c *cluster) (names []string) {
	t.Helper()
	objects, err := c.render()
	require.NoError(t, err)
	for _, o := range objects {
		isListed := slices.Contains([]string{"isthmus-tunnel", "isthmus-import", "isthmus-pod-identity"}, o.GetName())
		if isListed && (o.GetKind() == "Deployment" || o.GetKind() == "ClusterRole") {
			names = append(names, o.GetName())
		}
	}
	return names
}

func TestNoTunnel(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	all := []string{"isthmus-tunnel", "isthmus-import", "isthmus-pod-identity"}
	without, with, plain := connectRun{noTunnel: new(true)}, connectRun{noTunnel: new(false)}, connectRun{}
	gateways := map[string]string{
		"values.yaml": "{tunnel: {enabled: false}, expose: nodePort}",
		"chosen.yaml": "{podIdentity: true, importServices: true}",
	}

	for name, tt := range map[string]struct {
		before  map[string]string
		runs    []connectRun
		want    []string
		refusal string // of the last run
	}{
		"the default":              {runs: []connectRun{plain}, want: all},
		"remembered":               {runs: []connectRun{without, plain}},
		"added later":              {runs: []connectRun{without, with, plain}, want: all},
		"added by values":          {runs: []connectRun{without, {values: "tunnel: {enabled: true}"}, plain}, want: all},
		"withheld stays withheld":  {runs: []connectRun{{noTunnel: new(true), values: "podIdentity: false"}, with}, want: all[:2]},
		"earlier grants stay":      {before: gateways, runs: []connectRun{plain}, want: all[1:]},
		"earlier grants are taken": {before: gateways, runs: []connectRun{without, plain}},
		"installed":                {runs: []connectRun{plain, without}, refusal: "has a tunnel"},
		"granted by the user": {
			runs: []connectRun{{noTunnel: new(true), values: "podIdentity: true"}, without},
			want: all[2:],
		},
		"added for a relay": {
			runs: []connectRun{without, {noTunnel: new(false), values: "relay: true"}},
			want: all,
		},
		"a relay by values": {
			runs:    []connectRun{without, {values: "relay: true"}},
			refusal: "add --no-tunnel=false",
		},
		"with expose": {
			runs:    []connectRun{{noTunnel: new(true), values: "expose: tunnel"}},
			refusal: "expose: tunnel needs the tunnel: omit that",
		},
		"with the opposite value": {
			runs:    []connectRun{{noTunnel: new(true), values: "tunnel: {enabled: true}"}},
			refusal: "tunnel.enabled: true needs the tunnel",
		},
		"a relay later": {
			runs:    []connectRun{without, {relays: []string{"west"}}},
			refusal: "add --no-tunnel=false",
		},
		"added where it is unreachable": {
			runs:    []connectRun{without, {noTunnel: new(false), values: "gossipService: {externalTrafficPolicy: Local}"}},
			refusal: "remove gossipService.externalTrafficPolicy",
		},
	} {
		t.Run(name, func(t *testing.T) {
			pkiDir, data := pki.Dir(t.TempDir()), tt.before
			last := len(tt.runs) - 1
			for _, run := range tt.runs[:last] {
				f, err := prepareRun(t, pkiDir, run, data)
				require.NoError(t, err)
				data = configMapOf(t, f.clusters[0])
			}

			f, err := prepareRun(t, pkiDir, tt.runs[last], data)
			if tt.refusal != "" {
				require.ErrorContains(t, err, tt.refusal)
				return
			}
			require.NoError(t, err)
			require.ElementsMatch(t, tt.want, tunnelObjects(t, f.clusters[0]))

			f.warnOfPlaintext()
			out := f.Out.(*strings.Builder).String()
			warned := strings.Contains(out, "plaintext, and client rules (isthmus.dev/clients) are not enforced")
			require.Equal(t, !slices.Contains(tt.want, "isthmus-tunnel"), warned)
		})
	}
}

// TestNewClusterInheritsNoTunnel: it inherits the flag, but not the value, with which a single cluster may lack a tunnel.
func TestNewClusterInheritsNoTunnel(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	for first, wantTunnel := range map[*connectRun]bool{{noTunnel: new(true)}: false, {values: "tunnel: {enabled: false}"}: true} {
		pkiDir := pki.Dir(t.TempDir())
		f, err := prepareRun(t, pkiDir, *first, nil)
		require.NoError(t, err)
		west := configMapOf(t, f.clusters[0])
		require.Contains(t, west["values.yaml"], "tunnel:\n  enabled: false", "it is the user's own value")

		f, err = prepareRun(t, pkiDir, connectRun{}, west, nil)
		require.NoError(t, err)
		require.Equal(t, wantTunnel, f.clusters[1].hasTunnel())
	}
}

// TestDryRunNamesRolesToDelete covers users who apply the manifests themselves: nothing prunes for them.
func TestDryRunNamesRolesToDelete(t *testing.T) {
	var out strings.Builder
	f := &fleet{Options: Options{Out: &out}}
	f.readOnly = true
	c, _ := fakeCluster(t, "west")
	c.values = map[string]any{"podIdentity": true}
	f.clusters = []*cluster{c}

	f.revokePermissions(c)
	require.Contains(t, out.String(), "delete the ClusterRole isthmus-pod-identity and its binding")
	require.NotContains(t, out.String(), "isthmus-import")
}
