package clusters

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Each of these injects one kind of fault, with a change that must propagate nevertheless.

// apiServersDown stops all API servers at once. Published records stay, and no change is possible until they return.
func apiServersDown(t *testing.T, f *fleet, m *measurement) {
	stopped := true
	start := func(c *cluster) error { return f.rig.run("start-api", strconv.Itoa(c.number)) }
	t.Cleanup(func() {
		if stopped {
			each(t, f.clusters, start)
		}
	})
	each(t, f.clusters, func(c *cluster) error { return f.rig.run("stop-api", strconv.Itoa(c.number)) })
	time.Sleep(m.lasts)
	stopped = false
	each(t, f.clusters, start)
	m.changeAll(t, f)
}

// changeAll makes a change in every cluster and waits until all Pods see it.
func (m *measurement) changeAll(t *testing.T, f *fleet) {
	t.Helper()
	began := time.Now()
	for _, c := range f.clusters {
		f.change(t, c)
	}
	m.right = f.awaitConverged(t, began, m.without...)
}

// leadersDeleted: in all clusters at once.
func leadersDeleted(t *testing.T, f *fleet, m *measurement) {
	for _, c := range f.clusters {
		c.deletePod(t, c.leader(t))
	}
	m.changeAll(t, f)
	f.awaitRollout(t)
}

// leader is the Pod that holds the Lease.
func (c *cluster) leader(t testing.TB) string {
	t.Helper()
	var holder string
	await(t, waitTimeout, func() error {
		lease, err := c.client.CoordinationV1().Leases("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
		if err == nil && (lease.Spec.HolderIdentity == nil || *lease.Spec.HolderIdentity == "") {
			err = fmt.Errorf("no leader in %s", c.name)
		}
		if err == nil {
			holder, _, _ = strings.Cut(*lease.Spec.HolderIdentity, ".") // POD.CLUSTER
		}
		return err
	})
	return holder
}

func (c *cluster) deletePod(t testing.TB, name string) {
	t.Helper()
	require.NoError(t, c.client.CoreV1().Pods("isthmus").Delete(t.Context(), name, metav1.DeleteOptions{}))
}

// watchers and agents are those of a cluster.
func (c *cluster) watchers(t testing.TB) []corev1.Pod {
	t.Helper()
	pods, err := c.pods(t.Context(), "isthmus", "app.kubernetes.io/name=isthmus-watcher")
	require.NoError(t, err)
	return pods
}

// watchersDeleted: of the last cluster, with all that they had on disk.
func watchersDeleted(t *testing.T, f *fleet, m *measurement) {
	c := f.clusters[len(f.clusters)-1]
	for _, pod := range c.watchers(t) {
		c.deletePod(t, pod.Name)
	}
	began := time.Now()
	f.change(t, c)
	m.right = f.awaitConverged(t, began)
	f.awaitRollout(t)
}

// awaitRollout waits until all Pods of the product serve.
func (f *fleet) awaitRollout(t testing.TB) {
	t.Helper()
	for _, c := range f.clusters {
		c.awaitRollout(t, "isthmus", "deployment/isthmus-watcher")
		c.awaitRollout(t, "isthmus", "daemonset/isthmus-agent")
		c.awaitRollout(t, "isthmus", "deployment/isthmus-tunnel")
	}
}

// nodeKilled kills the second node of the last cluster, which has no load balancer address. The health checks of
// remote clusters find its node ports down, and their virtual IPs stop routing there. Clients of a service with half
// of its Pods there stay in their cluster.
func nodeKilled(t *testing.T, f *fleet, m *measurement) {
	c := f.clusters[len(f.clusters)-1]
	node := fmt.Sprintf("c%d-n2", c.number)
	m.without = []string{node}
	left := strings.Fields(c.nodeAddresses(t))[0]
	f.rig.mustRun(t, "stop-node", strconv.Itoa(c.number), "2")
	off := true
	t.Cleanup(func() {
		if off {
			f.rig.mustRun(t, "start-node", strconv.Itoa(c.number), "2")
		}
	})
	began := time.Now()
	for _, other := range f.clusters {
		if other != c {
			other.awaitRoute(t, "node-"+c.name, left)
		}
	}
	m.right = time.Since(began)
	time.Sleep(m.lasts - time.Since(began))
	off = false
	f.rig.mustRun(t, "start-node", strconv.Itoa(c.number), "2")
	f.awaitRollout(t)
	c.awaitRollout(t, "demo", "daemonset/ask")
	f.awaitGatewaysUp(t)
}

// awaitGatewaysUp waits until each cluster has found all remote gateways up. Until then a correct answer may still
// change, because gateways that are all down resolve like gateways that are all up.
func (f *fleet) awaitGatewaysUp(t testing.TB) {
	t.Helper()
	for _, c := range f.clusters {
		await(t, waitTimeout, func() error {
			up := false
			for _, pod := range c.watchers(t) {
				text, err := c.exec("curl -sS --max-time 2 http://" + pod.Status.PodIP + ":8080/metrics")
				if err != nil {
					return err
				}
				for line := range strings.Lines(text) {
					labels, found := strings.CutPrefix(line, "isthmus_probe_targets")
					none := strings.HasSuffix(labels, " 0\n")
					if found && !none && !strings.Contains(labels, `status="up"`) {
						return fmt.Errorf("%s of %s: %s", pod.Name, c.name, line)
					}
					up = up || found && !none
				}
			}
			if !up {
				return fmt.Errorf("no watcher probes in %s", c.name)
			}
			return nil
		})
	}
}

// awaitRoute waits until the virtual IP of a service in demo routes to these gateways.
func (c *cluster) awaitRoute(t testing.TB, service, to string) {
	t.Helper()
	await(t, waitTimeout, func() error {
		list, err := c.client.DiscoveryV1().EndpointSlices("isthmus").List(t.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/managed-by=isthmus"})
		var all []string
		for _, slice := range list.Items {
			for _, e := range slice.Endpoints {
				if slice.Annotations["isthmus.dev/created-for"] == "demo/"+service {
					all = append(all, e.Addresses...)
				}
			}
		}
		slices.Sort(all)
		if got := strings.Join(all, " "); err == nil && got != to {
			err = fmt.Errorf("the virtual IP of %s in %s routes to %s, not %s", service, c.name, got, to)
		}
		return err
	})
}

// partitionClusters separates the first cluster from the last, and changes both before healing. With a third cluster
// between them, the updates arrive during the partition.
func partitionClusters(t *testing.T, f *fleet, m *measurement) {
	a, b := f.clusters[0], f.clusters[len(f.clusters)-1]
	f.partition(t, a, b)
	t.Cleanup(func() { f.rig.mustRun(t, "heal") })
	began := time.Now()
	m.vanished = began
	f.change(t, a)
	f.change(t, b)
	if len(f.clusters) > 2 {
		m.right = f.awaitConverged(t, began)
	}
	time.Sleep(m.lasts - time.Since(began))
	f.rig.mustRun(t, "heal")
	if len(f.clusters) == 2 {
		m.right = f.awaitConverged(t, time.Now())
	}
	f.awaitGatewaysUp(t)
}

// clusterDiesDuringAPIOutage makes the last cluster unreachable while kube-proxy in the first one can't be updated.
func clusterDiesDuringAPIOutage(t *testing.T, f *fleet, m *measurement) {
	first, last := f.clusters[0], f.clusters[len(f.clusters)-1]
	f.rig.mustRun(t, "stop-api", strconv.Itoa(first.number))
	back := func() error {
		f.rig.mustRun(t, "heal")
		return f.rig.run("start-api", strconv.Itoa(first.number))
	}
	away := true
	t.Cleanup(func() {
		if away {
			require.NoError(t, back())
		}
	})
	time.Sleep(m.lasts / 4)
	for _, other := range f.clusters[:len(f.clusters)-1] {
		f.partition(t, other, last)
	}
	m.vanished = time.Now()
	time.Sleep(m.lasts * 3 / 4)
	away = false
	require.NoError(t, back())
	m.changeAll(t, f)
	f.awaitGatewaysUp(t)
}

// partition cuts two clusters apart.
func (f *fleet) partition(t testing.TB, a, b *cluster) {
	t.Helper()
	f.rig.mustRun(t, "partition", strconv.Itoa(a.number), strconv.Itoa(b.number))
}

// balancerAddressChanges removes the address from a Service's status and then assigns another. The previous one is
// served in between.
func balancerAddressChanges(t *testing.T, f *fleet, m *measurement) {
	for _, c := range f.clusters {
		f.setMark(t, c)
	}
	time.Sleep(m.lasts)
	m.changeAll(t, f)
}

// rollingRestart: all Pods of the product are replaced, in all clusters.
func rollingRestart(t *testing.T, f *fleet, m *measurement) {
	for _, c := range f.clusters {
		c.kubectl(t, "-n isthmus rollout restart deployment/isthmus-watcher deployment/isthmus-tunnel daemonset/isthmus-agent")
	}
	m.changeAll(t, f)
	f.awaitRollout(t)
}

// secretsRotated: new certificates in all clusters, which Pods take over while
// they run.
func secretsRotated(t *testing.T, f *fleet, m *measurement) {
	began := time.Now()
	lines := append([]string{"isthmus pki issue --dir ~/.config/isthmus --cluster $CLUSTER"}, f.steps.secrets...)
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, lines...) })
	for _, c := range f.clusters {
		c.awaitFiles(t, "app.kubernetes.io/part-of=isthmus", "certificate files reloaded", began)
	}
	t.Logf("all have the new certificates after %.1f s", time.Since(began).Seconds())
	m.changeAll(t, f)
}

// awaitFiles waits until all Pods with a label have logged that they loaded new files. The kubelet updates them when
// it syncs a Pod: within a minute and a half, or immediately after the Pod changes.
func (c *cluster) awaitFiles(t testing.TB, label, message string, began time.Time) {
	t.Helper()
	c.kubectl(t, fmt.Sprintf("-n isthmus annotate pods -l %s --overwrite test/files=%d", label, began.UnixNano()))
	pods, err := c.pods(t.Context(), "isthmus", label)
	require.NoError(t, err)
	for _, pod := range pods {
		await(t, waitTimeout, func() error {
			text, err := c.log(t.Context(), "isthmus", pod.Name, began)
			if err == nil && !bytes.Contains(text, []byte(message)) {
				err = fmt.Errorf("%s of %s has not taken its new files", pod.Name, c.name)
			}
			return err
		})
	}
}

// agentsStartFirst leaves the last cluster without any state. Its Pods get no answers until its agents have a table,
// but must not get NXDOMAIN.
func agentsStartFirst(t *testing.T, f *fleet, m *measurement) {
	c := f.clusters[len(f.clusters)-1]
	for _, node := range c.nodes(t) {
		m.losing = append(m.losing, node.Name)
	}
	c.kubectl(t, "-n isthmus scale deployment isthmus-watcher --replicas=0")
	await(t, waitTimeout, func() error {
		if n := len(c.watchers(t)); n > 0 {
			return fmt.Errorf("%d watchers of %s are left", n, c.name)
		}
		return nil
	})
	began := time.Now()
	c.kubectl(t, "-n isthmus delete pods -l app.kubernetes.io/name=isthmus-agent")
	await(t, waitTimeout, func() error {
		agents, err := c.pods(t.Context(), "isthmus", "app.kubernetes.io/name=isthmus-agent")
		if err != nil {
			return err
		}
		for _, pod := range agents {
			if pod.Status.Phase != corev1.PodRunning || pod.CreationTimestamp.Time.Before(began.Truncate(time.Second)) {
				return fmt.Errorf("%s has not begun", pod.Name)
			}
		}
		if len(agents) != len(m.losing) {
			return fmt.Errorf("%d agents of %s have begun", len(agents), c.name)
		}
		return nil
	})
	time.Sleep(m.lasts)
	began = time.Now()
	c.kubectl(t, "-n isthmus scale deployment isthmus-watcher --replicas=2")
	f.change(t, c)
	m.right = f.awaitConverged(t, began)
	f.awaitRollout(t)
}
