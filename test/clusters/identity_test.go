package clusters

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	allowedClients    = "west/shop/api, east/shop/api"
	masqueradeWarning = "Warning: Pod traffic is masqueraded"
)

// TestClientIdentity checks rules for namespaces and service accounts on two new clusters. The subtests change the clusters, in order.
func TestClientIdentity(t *testing.T) {
	o := startTwo(t)
	west, east := o.clusters[0], o.clusters[1]
	values := filepath.Join(o.dir, "values.yaml")
	require.NoError(t, os.WriteFile(values, []byte("security: {defaultClients: none}"), 0o600))
	out := o.run(t, "connect --context west --context east --values "+values+" --image "+o.images.product)
	t.Log(out)
	require.NotContains(t, out, "masqueraded")
	for _, c := range o.clusters {
		for _, namespace := range []string{"shop", "billing"} {
			c.kubectl(t, "create namespace "+namespace)
			c.kubectl(t, "-n "+namespace+" create serviceaccount api")
		}
		c.kubectl(t, "-n shop create serviceaccount batch")
	}
	// East's tunnel listens for local clients only if a remote cluster exports the name too. This export has no Pods.
	west.apply(t, `{apiVersion: v1, kind: Service, spec: {selector: {app: web}, ports: [{name: http, port: 80}]},
  metadata: {name: web, namespace: demo, annotations: {isthmus.dev/export: "true", isthmus.dev/clients: east}}}`)
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true isthmus.dev/clients='west/demo, east/demo, "+allowedClients+"'")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	east.awaitCurl(t, "http://"+east.tunnelListener(t), "Name: east")
	o.logDuration(t, "connected")

	t.Run("ChangedRule", func(t *testing.T) { testChangedRule(t, o) })
	west.apply(t, fmt.Sprintf(stuckPod, o.images.tools)) // it stays for all further subtests
	t.Run("StuckPod", func(t *testing.T) { testStuckPod(t, o) })
	t.Run("Rules", func(t *testing.T) { testIdentityRules(t, o) })
	t.Run("ReusedAddresses", func(t *testing.T) { testReusedAddresses(t, o) })
	t.Run("Masquerading", func(t *testing.T) { testMasquerading(t, o) })
}

// tunnelListener returns the address at which a tunnel Pod accepts local clients of web.demo. In the exporting cluster, the
// virtual IP bypasses the tunnel, but any Pod can connect to this address.
func (c *cluster) tunnelListener(t *testing.T) (address string) {
	t.Helper()
	pod := c.kubectl(t, "-n isthmus get pods -l app.kubernetes.io/name=isthmus-tunnel -o jsonpath={.items[0].status.podIP}")
	await(t, waitTimeout, func() error {
		port := c.kubectl(t, `-n isthmus get services -o jsonpath='{.items[?(@.metadata.annotations.isthmus\.dev/created-for=="demo/web")].spec.ports[0].targetPort}'`)
		if address = pod + ":" + port; port == "" || port == "80" {
			return fmt.Errorf("web.demo has no port in the tunnel of %s", c.name)
		}
		return nil
	})
	return address
}

// allowClients sets the clients of web.demo.
func (c *cluster) allowClients(t *testing.T, clients string) {
	t.Helper()
	c.kubectl(t, "-n demo annotate --overwrite service web isthmus.dev/clients='"+clients+"'")
}

// testChangedRule checks that an open connection survives a change that still allows it, and ends within 5 s of one that does not.
func testChangedRule(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	closed := west.holdConnection(t, "web.demo.global")
	east.allowClients(t, "west/demo/default, "+allowedClients)
	select {
	case <-closed:
		t.Error("a connection that is still allowed was closed")
	case <-time.After(5 * time.Second):
	}
	began := time.Now()
	east.allowClients(t, allowedClients)
	select {
	case <-closed:
		t.Logf("the connection ended %v after the start of kubectl annotate", time.Since(began).Round(time.Millisecond))
	case <-time.After(time.Until(began.Add(5 * time.Second))):
		t.Fatal("the connection is still open")
	}
	east.awaitAccess(t, func(a access) bool { return a.Pod == "client" && a.ClientCluster == "west" && a.Verdict == "closed" })
}

// stuckPod never starts, because its Secret is missing. It is on the node of west's oneShot Pods.
const stuckPod = `{apiVersion: v1, kind: Pod, metadata: {name: stuck, namespace: billing}, spec: {
  nodeName: c1-n2, automountServiceAccountToken: false, volumes: [{name: missing, secret: {secretName: missing}}],
  containers: [{name: app, image: "%s", command: [sleep, "3600"], volumeMounts: [{name: missing, mountPath: /missing}]}]}}`

// requireStuck checks that stuckPod is on its node without an address.
func (c *cluster) requireStuck(t *testing.T) {
	t.Helper()
	require.Equal(t, "ContainerCreating", c.kubectl(t, "-n billing get pod stuck -o jsonpath={.status.podIP}{.status.containerStatuses[0].state.waiting.reason}"))
}

// testStuckPod compares a Job's connections to a service that needs its identity with those to one that does not. It must run before
// the node reuses addresses, after which no Pod counts as stuck there.
func testStuckPod(t *testing.T, o *operator) {
	const rounds = 21
	west, east := o.clusters[0], o.clusters[1]
	stuckAt := time.Now().Add(35 * time.Second) // 30 s, and the time until the tunnels have confirmed that
	east.apply(t, `{apiVersion: v1, kind: Service, spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: main}]},
  metadata: {name: open, namespace: demo, annotations: {isthmus.dev/export: "true", isthmus.dev/clients: west}}}`)
	west.apply(t, fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: long-job, namespace: shop}, spec: {
  nodeName: c1-n2, restartPolicy: Never, serviceAccountName: api, automountServiceAccountToken: false, terminationGracePeriodSeconds: 1,
  containers: [{name: curl, image: "%s", command: [sleep, "3600"]}]}}`, o.images.tools))
	defer west.kubectl(t, "-n shop delete pod long-job")
	west.kubectl(t, "-n shop wait --for=condition=Ready pod/long-job --timeout="+waitTimeout.String())
	west.awaitCurl(t, "http://open.demo.global", "Name: east")
	restricted, open := west.virtualIP(t, "web"), west.virtualIP(t, "open")
	time.Sleep(time.Until(stuckAt))

	request := func(address string) time.Duration {
		out := west.kubectl(t, "-n shop exec long-job -- curl -fsS --max-time 30 -o /dev/null -w '%{time_total}s' http://"+address)
		took, err := time.ParseDuration(out)
		require.NoError(t, err)
		return took
	}
	t.Logf("the first connection took %v", request(restricted))
	var with, without []time.Duration
	for range rounds { // in turns, so that the machine's load affects both alike
		with, without = append(with, request(restricted)), append(without, request(open))
	}
	slices.Sort(with)
	slices.Sort(without)
	t.Logf("median %v, at most %v; unrestricted: %v, %v", with[rounds/2], with[rounds-1], without[rounds/2], without[rounds-1])
	require.LessOrEqual(t, with[rounds/2]-without[rounds/2], 50*time.Millisecond)
	require.Less(t, with[rounds-1], 2*time.Second, "one has waited for the stuck Pod")
	west.requireStuck(t)
	east.awaitAccess(t, func(a access) bool { return a.Pod == "long-job" && a.Reason == "rule west/shop/api" })
}

// testIdentityRules checks who gets in, and what both ends log.
func testIdentityRules(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	for _, c := range o.clusters { // all Pods below get the same address, whatever their cluster
		o.rig.mustRun(t, "pod-addresses", strconv.Itoa(c.number), "2", "1")
	}
	addresses := map[*cluster]string{west: west.virtualIP(t, "web"), east: east.tunnelListener(t)}
	for _, tt := range []struct {
		from    *cluster
		pod     oneShot
		verdict string
	}{
		{west, oneShot{name: "allowed", namespace: "shop", account: "api"}, "allowed"},
		{east, oneShot{name: "local-other-account", namespace: "shop", account: "batch"}, "denied"},
		{west, oneShot{name: "other-account", namespace: "shop", account: "batch"}, "denied"},
		{east, oneShot{name: "local-allowed", namespace: "shop", account: "api"}, "allowed"},
		{west, oneShot{name: "other-namespace", namespace: "billing", account: "api"}, "denied"},
		{west, oneShot{name: "host-network", namespace: "shop", account: "api", hostNetwork: true}, "denied"},
	} {
		t.Run(tt.pod.name, func(t *testing.T) {
			connected, err := tt.pod.run(t.Context(), o.fleet, tt.from, addresses[tt.from])
			require.NoError(t, err)
			require.Equal(t, tt.verdict == "allowed", connected)

			want := access{ClientCluster: tt.from.name, Service: "web.demo", Verdict: tt.verdict}
			if !tt.pod.hostNetwork {
				want.Namespace, want.ServiceAccount, want.Pod = tt.pod.namespace, tt.pod.account, tt.pod.name
			}
			out := tt.from.awaitAccess(t, func(a access) bool {
				return a.Direction == "out" && a.Service == want.Service && a.Pod == want.Pod && a.Verdict == want.Verdict
			})
			if tt.pod.hostNetwork { // a tunnel on the same node sees the address of the node's bridge, which no Pod has
				want.Unidentified = map[string]string{"172.30.1.12": "node", "10.244.1.1": "unknown"}[out.Address.Addr().String()]
				require.NotEmpty(t, want.Unidentified, out.Address)
			}
			require.NotEmpty(t, out.ID)
			in := east.awaitAccess(t, func(a access) bool { return a.Direction == "in" && a.ID == out.ID })
			for _, got := range []access{out, in} {
				t.Logf("%+v", got)
				require.Equal(t, !tt.pod.hostNetwork, got.Address.Addr().String() == "10.244.1.254")
				require.True(t, tt.verdict == "allowed" || got.Reason != "", "a refusal has a reason")
				got.ID, got.Direction, got.Address, got.Reason = "", "", netip.AddrPort{}, ""
				require.Equal(t, want, got)
			}
		})
	}
}

// testReusedAddresses runs more Pods at a time than their node has addresses, so that a freed address goes to the next Pod at once.
func testReusedAddresses(t *testing.T, o *operator) {
	const count, addresses = 200, 4
	west, east := o.clusters[0], o.clusters[1]
	o.rig.mustRun(t, "pod-addresses", "1", "2", strconv.Itoa(addresses))
	address := west.virtualIP(t, "web")
	pods, connected := make([]oneShot, count), make([]bool, count)
	g, ctx := errgroup.WithContext(t.Context())
	g.SetLimit(addresses + 1)
	for i := range pods {
		// Pods that all wait equally long take the addresses in turn, so each round swaps the accounts.
		pods[i] = oneShot{name: fmt.Sprint("job-", i), namespace: "shop", account: []string{"api", "batch"}[(i+i/addresses)%2]}
		g.Go(func() (err error) {
			connected[i], err = pods[i].run(ctx, o.fleet, west, address)
			if err == nil && i%4 < 2 { // the others stay, and keep their address in their status
				err = west.client.CoreV1().Pods("shop").Delete(ctx, pods[i].name, metav1.DeleteOptions{})
			}
			return err
		})
	}
	require.NoError(t, g.Wait())
	o.logDuration(t, fmt.Sprint(count, " Pods"))
	west.requireStuck(t)

	var admitted, refused, unnamed []string
	log := east.accessLog(t)
	for i, pod := range pods {
		allowed := pod.account == "api"
		switch {
		case connected[i] && !allowed:
			admitted = append(admitted, pod.name)
		case !connected[i] && allowed:
			refused = append(refused, pod.name)
		}
		if !slices.ContainsFunc(log, func(a access) bool { return a.Pod == pod.name && (a.Verdict == "denied") != allowed }) {
			unnamed = append(unnamed, pod.name)
		}
	}
	assert.Empty(t, admitted, "forbidden Pods got in")
	assert.Empty(t, refused, "allowed Pods were refused")
	assert.Empty(t, unnamed, "the server's log lacks these Pods, or has the wrong verdict")

	lastAccount, changes := map[netip.Addr]string{}, 0
	for _, a := range log {
		if !strings.HasPrefix(a.Pod, "job-") {
			continue
		}
		if last := lastAccount[a.Address.Addr()]; last != "" && last != a.ServiceAccount {
			changes++
		}
		lastAccount[a.Address.Addr()] = a.ServiceAccount
	}
	t.Logf("%d forbidden Pods got in, %d allowed ones were refused; %d addresses passed between an allowed and a forbidden Pod %d times",
		len(admitted), len(refused), len(lastAccount), changes)
	require.LessOrEqual(t, len(lastAccount), addresses)
	require.Greater(t, changes, count/5, "addresses must be reused")
}

// testMasquerading checks that `isthmus test` warns about the cluster that masquerades, and that the consequence it names is true.
func testMasquerading(t *testing.T, o *operator) {
	west, east := o.clusters[0], o.clusters[1]
	const both = "test --context west --context east"
	require.NotContains(t, o.run(t, both), "masqueraded")
	o.rig.mustRun(t, "masquerade", "1")
	out := o.run(t, both)
	t.Log(out)
	require.Contains(t, out, "west: "+masqueradeWarning)
	require.NotContains(t, out, "east: "+masqueradeWarning)

	address := west.virtualIP(t, "web")
	connected, err := oneShot{name: "masqueraded", namespace: "shop", account: "api"}.run(t.Context(), o.fleet, west, address)
	require.NoError(t, err)
	require.False(t, connected, "its service account is allowed, but it is not identified")
	east.allowClients(t, "west")
	west.awaitCurl(t, "http://"+address, "Name: east")
}

// oneShot is a Pod on a cluster's second node whose only action is one HTTP request, without a DNS query or a retry.
type oneShot struct {
	name, namespace, account string
	hostNetwork              bool
}

// run reports whether the request succeeded. Any failure other than a reset is an error.
func (p oneShot) run(ctx context.Context, f *fleet, c *cluster, address string) (connected bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute) // it may get no address until all other Pods have finished
	defer cancel()
	pods := c.client.CoreV1().Pods(p.namespace)
	pod, err := pods.Create(ctx, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: p.name}, Spec: corev1.PodSpec{
		NodeName: fmt.Sprintf("c%d-n2", c.number), HostNetwork: p.hostNetwork, RestartPolicy: corev1.RestartPolicyNever,
		ServiceAccountName: p.account, AutomountServiceAccountToken: new(false),
		Containers: []corev1.Container{{
			Name: "curl", Image: f.images.tools, Command: []string{"curl", "-fsS", "--max-time", "30", "http://" + address},
			TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
		}},
	}}, metav1.CreateOptions{})
	if err != nil {
		return false, err
	}
	changes, err := pods.Watch(ctx, metav1.SingleObject(pod.ObjectMeta))
	if err != nil {
		return false, err
	}
	defer changes.Stop()
	for change := range changes.ResultChan() {
		pod, ok := change.Object.(*corev1.Pod)
		if !ok || pod.Status.Phase != corev1.PodSucceeded && pod.Status.Phase != corev1.PodFailed {
			continue
		}
		for _, status := range pod.Status.ContainerStatuses {
			// curl exits with 7, 55 or 56, depending on when the reset arrives.
			if end := status.State.Terminated; end != nil && slices.Contains([]int32{0, 7, 55, 56}, end.ExitCode) {
				return end.ExitCode == 0, nil
			}
		}
		return false, fmt.Errorf("%s failed without a reset: %s", p.name, pod.Status.String())
	}
	return false, fmt.Errorf("%s did not finish: %w", p.name, context.Cause(ctx))
}

// access is a line of the tunnel's access log.
type access struct {
	ID, Direction                                               string
	ClientCluster, Namespace, ServiceAccount, Pod, Unidentified string
	Address                                                     netip.AddrPort
	Service, Verdict, Reason                                    string
}

// accessLog returns the access log of all tunnel Pods, by time.
func (c *cluster) accessLog(t *testing.T) []access {
	t.Helper()
	pods, err := c.pods(t.Context(), "isthmus", "app.kubernetes.io/name=isthmus-tunnel")
	require.NoError(t, err)
	type timed struct {
		access
		Time time.Time
	}
	var lines []timed
	for _, pod := range pods {
		text, err := c.log(t.Context(), "isthmus", pod.Name, time.Time{})
		require.NoError(t, err)
		for line := range bytes.Lines(text) {
			if bytes.HasPrefix(line, []byte("{")) && bytes.Contains(line, []byte(`"verdict"`)) { // the kubelet mixes in stderr
				lines = append(lines, timed{})
				require.NoError(t, json.Unmarshal(line, &lines[len(lines)-1]), "%s", line)
			}
		}
	}
	slices.SortStableFunc(lines, func(a, b timed) int { return a.Time.Compare(b.Time) })
	var all []access
	for _, line := range lines {
		all = append(all, line.access)
	}
	return all
}

// awaitAccess returns the last line of the access log that matches.
func (c *cluster) awaitAccess(t *testing.T, matches func(access) bool) (found access) {
	t.Helper()
	await(t, 15*time.Second, func() error {
		log := c.accessLog(t)
		for _, found = range slices.Backward(log) {
			if matches(found) {
				return nil
			}
		}
		return fmt.Errorf("no such line in the access log of %s, which ends with %+v", c.name, log[max(0, len(log)-5):])
	})
	return found
}
