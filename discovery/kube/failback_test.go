package kube_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
)

func TestFailbackWaitsForKubeProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, pod := discovery.NewTable(), selectedAt("10.1.0.5")
		setEast := func(ready uint32) {
			table.Apply("east", discovery.Update{Cluster: &discovery.Cluster{Name: "east"}, Services: []*discovery.Service{{
				Namespace: "shop", Name: "web", Kind: discovery.KindClusterIP, Counts: []discovery.ZoneCount{{Ready: ready, Total: 1}},
			}}}, discovery.Version{Epoch: 1})
		}
		setEast(1)
		f := feed(t, []metav1.Object{selectingWeb(), pod}, func(c *kube.Config) { c.Table = table })
		readyAfter := func(d time.Duration) int { pass(d); return int(f.get("shop", "web").Ready()) }
		require.Equal(t, 1, readyAfter(0), "a restart of the watcher moves no traffic")

		f.drop(pod)
		f.put(pod)
		require.Zero(t, readyAfter(2*time.Second))
		require.Equal(t, 1, readyAfter(2*time.Second))

		f.drop(pod)
		f.put(pod)
		setEast(0)
		require.Equal(t, 1, readyAfter(time.Second/2), "no other cluster can serve")
		setEast(1)
		f.put(selectedAt("10.1.0.6"))
		require.Equal(t, 1, readyAfter(0))

		table.Apply("east", discovery.Update{Cluster: &discovery.Cluster{Name: "east", Drained: true}}, discovery.Version{Epoch: 1})
		f.drop(pod)
		f.drop(selectedAt("10.1.0.6"))
		f.put(pod)
		require.Equal(t, 1, readyAfter(0), "a drained cluster gives up its traffic at once")
	})
}
