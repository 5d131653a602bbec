//go:build integration

package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

const routedService = `{apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]},
  metadata: {name: orders, namespace: default, annotations: {isthmus.dev/backend: orders-pods}}}`

// TestForeignInstallation takes each command as far as it gets without Pods. TestHelmInstallation in test/clusters does the rest.
func TestForeignInstallation(t *testing.T) {
	for name, tt := range map[string]struct {
		tool, namespace string
		install         func(*testing.T, *kubetest.Cluster)
	}{
		"kustomize": {"kustomize", "isthmus", applyBase},
		"Git":       {"helm template", "edge", applyTemplate},
	} {
		t.Run(name, func(t *testing.T) {
			server := kubetest.Start(t)
			tt.install(t, server)
			server.ApplyYAML(routedService)
			var out strings.Builder
			o := Options{
				Kubeconfig: kubeconfig(t, server.Admin()), Contexts: []string{"other=west"},
				PKI: pki.Dir(filepath.Join(t.TempDir(), "pki")), Downgrade: true, Out: &out,
			}
			watchers := func() any {
				d, err := server.Client().AppsV1().Deployments(tt.namespace).Get(t.Context(), watcherName, metav1.GetOptions{})
				require.NoError(t, err)
				return d
			}
			before := watchers()

			require.NoError(t, Check(t.Context(), o))
			require.Contains(t, out.String(), "west: ok")
			require.NotContains(t, out.String(), "watchers get permission")
			if tt.tool != "kustomize" { // only a chart takes values, and each check renders it several times
				withValues := o
				withValues.Values = map[string]any{"importServices": false}
				require.EqualError(t, Check(t.Context(), withValues), "west: importServices: false would leave routed Services without "+
					"endpoints (orders.default): convert them back first with `isthmus failover disable --all-routed --context west`")
			}

			refusal := "west: connect would overwrite what " + tt.tool + " has installed in the namespace " + tt.namespace
			require.ErrorContains(t, Connect(t.Context(), o), refusal)
			require.ErrorContains(t, DryRun(t.Context(), o, t.TempDir()), refusal)
			require.ErrorContains(t, Disconnect(t.Context(), o), "nothing was changed")
			require.Contains(t, out.String(), "Isthmus in west is managed with "+tt.tool)
			_, err := os.Stat(string(o.PKI))
			require.ErrorIs(t, err, os.ErrNotExist)

			require.NoError(t, o.PKI.Init("prod", false))
			require.ErrorContains(t, Retire(t.Context(), o, "west", false, nil), "points to west itself")
			require.ErrorContains(t, Retire(t.Context(), o, "east", false, nil), "no running Pod with "+
				"app.kubernetes.io/name=isthmus-watcher in the namespace "+tt.namespace)
			require.Equal(t, before, watchers())
		})
	}
}

// applyBase applies the files of deploy/base, and the ConfigMap that kustomize would generate.
func applyBase(t *testing.T, server *kubetest.Cluster) {
	base := filepath.Join("../../../deploy", "base")
	for _, name := range []string{"namespace", "rbac", "watcher-services", "watcher-deployment"} {
		server.Apply(filepath.Join(base, name+".yaml"))
	}

	text, err := os.ReadFile(filepath.Join(base, "watcher.yaml"))
	require.NoError(t, err)
	server.ApplyYAML("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: isthmus-watcher-config, namespace: isthmus}\n" +
		"data:\n  watcher.yaml: |\n    " + strings.ReplaceAll(string(text), "\n", "\n    "))
}

// applyTemplate applies the chart as `helm template -n edge` renders it.
func applyTemplate(t *testing.T, server *kubetest.Cluster) {
	c, _ := fakeCluster(t, "west")
	c.foreign = &foreign{namespace: "edge"}
	values.Cluster.Set(c.values, "west")
	values.Clusterset.Set(c.values, "prod")
	values.CreateNamespace.Set(c.values, true)
	objects, err := c.render()
	require.NoError(t, err)
	server.ApplyObjects(objects...)
}
