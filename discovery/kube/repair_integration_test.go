//go:build integration

package kube_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

func TestFindingsEndWithAnAPIServer(t *testing.T) {
	t.Parallel()
	istioCRDs := kubetest.IstioCRDs(t, "virtualservices", "destinationrules")
	routeCRDs := filepath.Join(filepath.Dir(gatewayCRDs(t)[0]), "gateway.networking.k8s.io_")
	c := startCluster(t)
	c.Apply(crd, routeCRDs+"gateways.yaml", routeCRDs+"httproutes.yaml", routeCRDs+"grpcroutes.yaml")
	c.ApplyObjects(istioCRDs...)
	w := newWorld(t, c)
	w.namespace("shop")
	c.ApplyYAML(strings.Join(repairBase, "---\n"))

	open, table := &openFindings{}, discovery.NewTable()
	source := newSource(t, watcher(c), open.listen, withZone, func(cfg *kube.Config) {
		cfg.Table = table
		cfg.Options.TrustedNamespaces = []string{"shop"}
	})
	publish(t, source, table).synced(t)

	drop := func(manifest string) {
		o := object(t, manifest)
		resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
		resource.Resource = strings.Replace(resource.Resource, "gatewaies", "gateways", 1)
		require.NoError(t, w.d.Resource(resource).Namespace("shop").Delete(t.Context(), o.GetName(), metav1.DeleteOptions{}))
	}
	testRepairs(t, open, c.ApplyYAML, drop)
}
