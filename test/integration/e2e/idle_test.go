package e2e

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const (
	// quietTime is long enough for each watcher to poll six times.
	quietTime = 3 * time.Second
	// drainTime is the promised second, until the agents of a remote cluster know.
	drainTime = time.Second
	// rewatchTime exceeds the longest pause between two attempts to watch.
	rewatchTime = 90 * time.Second
)

// TestDrainFlagIsWatched follows the watchers of a cluster from a Role without list and watch to that of deploy/base.
func TestDrainFlagIsWatched(t *testing.T) {
	cs := startAudited(t, func(west *kubetest.Cluster) {
		roles := west.Client().RbacV1().Roles("isthmus")
		role, err := roles.Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		require.NoError(t, err)
		for i, rule := range role.Rules {
			if slices.Contains(rule.ResourceNames, kube.EpochName) {
				role.Rules[i].Verbs = []string{"get", "update"}
			}
		}
		_, err = roles.Update(t.Context(), role, metav1.UpdateOptions{})
		require.NoError(t, err)
	})
	west := cs.west.kube

	t.Log("without list and watch")
	require.NotZero(t, cs.requestsDuring(t, quietTime)["get configmaps"])
	cs.drainAndRestore(t)
	for _, w := range cs.west.watchers {
		require.NotContains(t, strings.ToLower(w.Log()), "configmap")
		require.NotContains(t, strings.ToLower(string(w.get("/api/v1/status"))), "configmap")
	}

	t.Log("with the current Role")
	west.Apply(base("rbac.yaml"))
	cs.awaitQuiet(t)
	cs.drainAndRestore(t)

	t.Log("the ConfigMap is deleted, and created again")
	require.NoError(t, kube.SetDrainState(t.Context(), west.Client(), "isthmus", kube.DrainState{Drained: true}))
	cs.awaitDrained(t, true)
	require.NoError(t, west.Client().CoreV1().ConfigMaps("isthmus").Delete(t.Context(), kube.EpochName, metav1.DeleteOptions{}))
	cs.awaitDrained(t, false)
	cs.awaitQuiet(t)
	cs.drainAndRestore(t)

	t.Log("the API server restarts during a drain")
	require.NoError(t, kube.SetDrainState(t.Context(), west.Client(), "isthmus", kube.DrainState{Drained: true}))
	cs.awaitDrained(t, true)
	west.StopAPI()
	for _, w := range cs.west.watchers {
		w.Logged("cannot read the drain flag")
		require.Contains(t, string(w.get("/metrics")), "isthmus_cluster_drained 1")
	}
	west.StartAPI()
	cs.awaitQuiet(t)
	require.NoError(t, kube.SetDrainState(t.Context(), west.Client(), "isthmus", kube.DrainState{}))
	cs.awaitDrained(t, false)
}

// BenchmarkIdleRequests reports the requests a second that a cluster's two idle watchers send to the API server.
func BenchmarkIdleRequests(b *testing.B) {
	const period = 5 * time.Minute // it includes the renewal of a watch
	cs := startAudited(b, func(*kubetest.Cluster) {})
	cs.requestsDuring(b, time.Minute) // the start is not idle

	requests := cs.requestsDuring(b, period)
	for _, what := range slices.Sorted(maps.Keys(requests)) {
		b.ReportMetric(float64(requests[what])/period.Seconds(), strings.ReplaceAll(what, " ", "-")+"/s")
	}
}

// audited is a clusterset in which west and central export a service, and west logs the requests of its watchers.
type audited struct {
	*clusterset
	log string
}

// startAudited calls prepare before the watchers start.
func startAudited(t testing.TB, prepare func(west *kubetest.Cluster)) audited {
	cs := audited{newClusterset(t), filepath.Join(t.TempDir(), "audit.log")}
	cs.sites = []*site{cs.west, cs.central}
	policy := filepath.Join(cs.dir, "audit.yaml")
	require.NoError(t, os.WriteFile(policy, []byte(`
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete]
rules: [{level: Metadata, users: ["system:serviceaccount:isthmus:isthmus-watcher"]}]
`), 0o600))
	cs.west.kube = kubetest.StartWith(t, "--audit-policy-file="+policy, "--audit-log-path="+cs.log)
	cs.central.kube = kubetest.Start(t)

	for _, s := range cs.sites {
		s.kube.Apply(base("namespace.yaml"), base("rbac.yaml"))
		w := s.world(t)
		w.namespace(shop)
		w.service("web", corev1.ServiceTypeClusterIP)
		w.annotate("web", "true")
	}
	cs.west.world(t).endpoints("web", "10.1.0.1")
	cs.central.world(t).endpoints("web", "10.2.0.1")
	prepare(cs.west.kube)

	writePKI(t, cs.dir, "west", "central")
	cs.launch(t)
	cs.known(t)
	return cs
}

// requestsDuring counts the requests of west's watchers for a while, by verb and resource.
func (cs audited) requestsDuring(t testing.TB, period time.Duration) map[string]int {
	before, err := os.ReadFile(cs.log)
	require.NoError(t, err)
	time.Sleep(period) // what is measured is a rate
	after, err := os.ReadFile(cs.log)
	require.NoError(t, err)

	requests := map[string]int{}
	for line := range bytes.Lines(after[len(before):]) {
		var request struct {
			Verb      string
			ObjectRef struct{ Resource string }
		}
		if json.Unmarshal(line, &request) == nil { // the first and the last line may be incomplete
			requests[request.Verb+" "+cmp.Or(request.ObjectRef.Resource, "discovery")]++
		}
	}
	return requests
}

// awaitQuiet waits until west's watchers send no request for a ConfigMap.
func (cs audited) awaitQuiet(t *testing.T) {
	wait.Within(t, rewatchTime, func(try wait.Try) {
		requests := cs.requestsDuring(t, quietTime)
		require.NotZero(try, requests["update leases"], "a watcher leads")
		for what := range requests {
			require.NotContains(try, what, "configmaps")
		}
	})
}

func (cs audited) drainAndRestore(t *testing.T) {
	for _, drained := range []bool{true, false} {
		require.NoError(t, kube.SetDrainState(t.Context(), cs.west.kube.Client(), "isthmus", kube.DrainState{Drained: drained}))
		cs.awaitDrained(t, drained)
	}
}

// awaitDrained waits until central's agent has west's new state.
func (cs audited) awaitDrained(t *testing.T, drained bool) {
	t.Helper()
	began := time.Now()
	wait.Within(t, drainTime, func(try wait.Try) {
		why := cs.central.answer("_why.web.shop.global.", dns.TypeTXT)
		require.Contains(try, why, "west")
		require.Equal(try, drained, strings.Contains(why, "drained"), why)
	})
	t.Logf("drained: %t after %v", drained, time.Since(began))
}
