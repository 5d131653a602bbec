package kube_test

import (
	"sync/atomic"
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
		pod := selectedAt("10.1.0.5")
		var eastCanServe atomic.Bool
		eastCanServe.Store(true)
		f := feed(t, []metav1.Object{selectingWeb(), pod}, func(c *kube.Config) {
			c.CanServeRemotely = func(service discovery.Key) bool { return service == "web.shop" && eastCanServe.Load() }
		})
		readyAfter := func(d time.Duration) int { pass(d); return int(f.get("shop", "web").Ready()) }
		require.Equal(t, 1, readyAfter(0), "a restart of the watcher moves no traffic")

		f.drop(pod)
		f.put(pod)
		require.Zero(t, readyAfter(2*time.Second))
		require.Equal(t, 1, readyAfter(2*time.Second))

		f.drop(pod)
		f.put(pod)
		eastCanServe.Store(false)
		require.Equal(t, 1, readyAfter(time.Second/2), "no other cluster can serve")
		eastCanServe.Store(true)
		f.put(selectedAt("10.1.0.6"))
		require.Equal(t, 1, readyAfter(0))
	})
}
