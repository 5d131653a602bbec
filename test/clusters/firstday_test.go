package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestFirstDay connects two kubeadm-style clusters with one command while their DNS has other problems. Their Pods
// must always get answers.
func TestFirstDay(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it must be able to break the clusters")
	}
	t.Setenv(clustersEnv, "2")
	t.Setenv(keepEnv, "")
	f := start(t, "1.12.1")
	west, east := f.clusters[0], f.clusters[1]
	o := newOperator(t, f)
	before := map[*cluster]string{}
	for _, c := range f.clusters {
		before[c] = c.corefile(t)
		c.apply(t, f.renderManifest(c, client))
		c.kubectl(t, "-n demo wait --for=condition=Ready pod/client --timeout="+waitTimeout.String())
	}
	const both = " --context west --context east"
	connect := "connect" + both + " --image " + f.images.product

	for _, c := range f.clusters {
		f.rig.mustRun(t, "slow-lb", strconv.Itoa(c.number), "90s")
	}
	// CoreDNS knows this option since 1.14. The Pods that run have not read it yet.
	invalid := replace(t, before[west], "    errors\n", "    errors {\n        consolidate 1m \".*\" error show_first\n    }\n")
	west.setCorefile(t, invalid)
	o.runExpectingError(t, connect, "west", "show_first")
	require.Equal(t, invalid, west.corefile(t), "it stays the administrator's")
	for range 20 { // by each of the Pods
		west.resolves(t, "kubernetes.default.svc.cluster.local", "10.96.0.1")
	}
	for _, c := range f.clusters {
		require.Equal(t, corev1.ServiceTypeLoadBalancer, c.service(t, "isthmus", "isthmus-gossip").Spec.Type)
		f.rig.mustRun(t, "slow-lb", strconv.Itoa(c.number), "0s")
	}
	f.logDuration(t, "slow load balancers, and an option that CoreDNS doesn't know")

	west.setCorefile(t, before[west])
	for _, c := range f.clusters {
		c.evict(t)
	}
	o.run(t, connect)
	f.logDuration(t, "connected, beside an evicted CoreDNS Pod")

	east.apply(t, f.renderManifest(east, web))
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	address, err := west.exec("dig +short web.demo.global.")
	require.NoError(t, err)

	answers := func() {
		west.awaitDNS(t, "kubernetes.default.svc.cluster.local", "10.96.0.1")
		west.awaitDNS(t, "example.com", "192.0.2.1") // the rig's upstream says so
		west.awaitCurl(t, "http://web.demo.global", "Name: east")
	}
	for _, c := range f.clusters {
		c.restartCoreDNS(t)
	}
	answers()
	f.logDuration(t, "all CoreDNS Pods killed, and all names answered again")

	// GitOps brings back the Corefile that it knows.
	west.setCorefile(t, before[west])
	west.kubectl(t, "-n kube-system rollout restart deployment coredns")
	await(t, waitTimeout, func() error {
		out, err := o.command(t.Context(), "status", "--context", "west").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "isthmus connect") {
			return fmt.Errorf("status does not report it: %s", out)
		}
		return nil
	})
	f.logDuration(t, "status reports that the Corefile lost its block")
	west.awaitRollout(t, "kube-system", "deployment/coredns")
	pods := west.dnsPods(t)
	o.run(t, connect)
	require.Equal(t, pods, west.dnsPods(t), "CoreDNS reads its Corefile without a restart")
	west.resolves(t, "web.demo.global", strings.TrimSpace(address)) // at once
	f.logDuration(t, "repaired")

	for _, c := range f.clusters {
		c.evict(t)
	}
	restrictions := func() string {
		text, err := os.ReadFile(filepath.Join(o.root, "isthmus", "west-security.yaml"))
		require.NoError(t, err)
		return string(text)
	}
	require.Contains(t, restrictions(), "expose: tunnel")
	o.run(t, "disconnect"+both)
	require.NotContains(t, restrictions(), "expose", "the next installation may go without a tunnel")
	for _, c := range f.clusters {
		require.Equal(t, before[c], c.corefile(t))
	}
	west.awaitDNS(t, "kubernetes.default.svc.cluster.local", "10.96.0.1")
	f.logDuration(t, "disconnected")
}

func (c *cluster) setCorefile(t *testing.T, corefile string) {
	t.Helper()
	config, err := c.client.CoreV1().ConfigMaps("kube-system").Get(t.Context(), "coredns", metav1.GetOptions{})
	require.NoError(t, err)
	config.Data["Corefile"] = corefile
	_, err = c.client.CoreV1().ConfigMaps("kube-system").Update(t.Context(), config, metav1.UpdateOptions{})
	require.NoError(t, err)
}

// checkResolves returns an error unless the cluster's DNS resolves a name to this address.
func (c *cluster) checkResolves(name, address string) error {
	out, err := c.exec("dig +short +tries=2 +time=5 " + name + ".")
	if err == nil && strings.TrimSpace(out) != address {
		err = fmt.Errorf("%s in %s: got %q, want %q", name, c.name, out, address)
	}
	return err
}

func (c *cluster) resolves(t *testing.T, name, address string) {
	t.Helper()
	require.NoError(t, c.checkResolves(name, address))
}

func (c *cluster) awaitDNS(t *testing.T, name, address string) {
	t.Helper()
	await(t, waitTimeout, func() error { return c.checkResolves(name, address) })
}

// dnsPods are the names of those that serve.
func (c *cluster) dnsPods(t *testing.T) (names []string) {
	t.Helper()
	pods, err := c.pods(t.Context(), "kube-system", "k8s-app=kube-dns")
	require.NoError(t, err)
	for _, pod := range pods {
		if ready(pod) {
			names = append(names, pod.Name)
		}
	}
	return names
}

// evict makes the kubelet evict a CoreDNS Pod, which remains as Failed next to its replacement.
func (c *cluster) evict(t *testing.T) {
	t.Helper()
	pods := c.dnsPods(t)
	require.NotEmpty(t, pods)
	pod := pods[0]
	c.kubectl(t, fmt.Sprintf(`-n kube-system patch pod %s -p '{"spec": {"activeDeadlineSeconds": 1}}'`, pod))
	c.kubectl(t, fmt.Sprintf("-n kube-system wait --for=jsonpath={.status.phase}=Failed pod/%s --timeout=%s", pod, waitTimeout))
	c.awaitRollout(t, "kube-system", "deployment/coredns")
}
