package kube_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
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

func TestFailoverDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc, pod, table := selectingWeb(), selectedAt("10.1.0.5"), discovery.NewTable()
		svc.Annotations[export.AnnotationFailoverDelay] = "30s"
		configure := func(c *kube.Config) {
			c.Table = table
			c.CanServeRemotely = func(discovery.Key) bool { return true }
		}
		f := feed(t, []metav1.Object{svc}, configure)
		holdsAfter := func(d time.Duration) bool { pass(d); return f.get("shop", "web").HoldsClients() }
		require.False(t, holdsAfter(0), "it has never served")
		f.put(pod)
		require.True(t, holdsAfter(4*time.Second))

		f.drop(pod)
		require.True(t, holdsAfter(29*time.Second))
		f.put(pod)
		require.EqualValues(t, 1, f.get("shop", "web").Ready(), "no client has left, so none has to wait for a failback")

		f.drop(pod)
		require.True(t, holdsAfter(20*time.Second))
		f = feed(t, []metav1.Object{svc}, configure)
		require.True(t, holdsAfter(9*time.Second))
		require.False(t, holdsAfter(2*time.Second), "a new leader does not start the delay again")

		f.put(pod)
		pass(time.Second)
		f.drop(pod)
		require.False(t, holdsAfter(0), "a Pod that was ready for a moment takes no clients back")
	})
}

func TestInvalidMaxRequestsKeepsTheLastValidOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limited := func(value string) metav1.Object {
			svc := selectingWeb()
			svc.Annotations[export.AnnotationMaxRequests] = value
			return svc
		}
		limitOf := func(f *fed) int { return int(f.get("shop", "web").FailoverSettings().MaxRequests) }
		first := feed(t, []metav1.Object{limited("20")}, withTable)
		first.put(limited("2o"))
		require.Equal(t, 20, limitOf(first))
		require.True(t, first.log.has("has a problem", "the limit stays at 20"))

		second := feed(t, []metav1.Object{limited("2o")}, withTable)
		published := discovery.Update{Whole: true, Services: []*discovery.Service{first.get("shop", "web")}}
		second.table.Apply("west", published, discovery.Version{})
		second.source.Inherit()
		require.Equal(t, 20, limitOf(second), "a new leader keeps it too")

		second.put(selectingWeb())
		require.Zero(t, limitOf(second))
	})
}
