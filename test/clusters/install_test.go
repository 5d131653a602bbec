package clusters

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// steps are the manual's commands, grouped by installation phase.
type steps struct{ once, address, settings, secrets, helm, overlay, rest, restart []string }

// readSteps extracts the commands verbatim. It recognizes them by position and keywords, so a restructured manual fails here.
func readSteps(t testing.TB, m manual) (s steps) {
	t.Helper()
	for _, line := range m.commands(t, "### Build the image and issue certificates") {
		if !strings.HasPrefix(line, "docker ") { // the images are there already
			s.once = append(s.once, line)
		}
	}
	each := m.commands(t, "### In each cluster")
	at := func(with string) int {
		for i, line := range each {
			if strings.Contains(line, with) {
				return i
			}
		}
		require.Fail(t, "deploy/README.md has no such command", with)
		return 0
	}
	begin, secrets, overlay, apply, restart := at("CLUSTER=west"), at("pki secrets"), at("overlays/cluster/"), at("apply -k"), at("rollout restart")
	require.IsIncreasing(t, []int{begin, secrets, overlay, apply, restart})
	s.address, s.settings = each[:begin], each[begin:begin+1]
	s.secrets, s.overlay, s.rest = each[secrets:secrets+1], each[overlay:overlay+1], each[apply:restart]
	s.helm = each[secrets+1 : overlay]
	s.restart = each[restart:]
	return s
}

// install follows the manual in all clusters, from empty ones to the agents
// that are ready.
func (f *fleet) install(t *testing.T) {
	t.Helper()
	f.steps = readSteps(t, f.manual)
	if f.kept {
		for _, c := range f.clusters { // all that later commands need
			f.settings[c] = "CLUSTER=" + c.name
		}
		return
	}
	f.copyDeployDir(t)
	for _, c := range f.clusters {
		if f.rig == "" { // else it ends as a whole
			t.Cleanup(func() { f.uninstall(t, c) })
		}
	}
	f.followFirstSteps(t)
	f.deployDemo(t)
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, slices.Concat(f.steps.secrets, f.steps.overlay)...) })
	for _, c := range f.clusters {
		f.addSettings(t, c)
		f.keepDNS(t, c)
	}
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, f.steps.rest...) })
	f.logDuration(t, "applied, and the agents are ready")
	for _, c := range f.clusters {
		f.startProbers(t, c)
	}
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, f.steps.restart[0]) })
	for _, c := range f.clusters {
		c.awaitRollout(t, "isthmus", "deployment/isthmus-watcher")
	}
	f.logDuration(t, "the clusters' DNS restarted")
}

// followFirstSteps runs what kustomize and Helm have in common: it creates the certificates and the gossip addresses, and makes each
// cluster's settings name the next one as its peer.
func (f *fleet) followFirstSteps(t *testing.T) {
	t.Helper()
	once := f.steps.once
	for _, c := range f.clusters[2:] { // the manual has two
		once = append(once, "isthmus pki issue --dir ~/.config/isthmus --cluster "+c.name)
	}
	require.NoError(t, f.runSteps(f.clusters[0], once...))
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, f.steps.address...) })

	for i, c := range f.clusters {
		peer := f.clusters[(i+1)%len(f.clusters)].awaitBalancerAddress(t, "isthmus", "isthmus-gossip")
		f.settings[c] = replace(t, f.steps.settings[0], "west", c.name, "198.51.100.7", peer)
	}
}

// followHelmSteps installs the chart in two clusters, with the manual's commands.
func (f *fleet) followHelmSteps(t *testing.T, helm string) {
	t.Helper()
	f.steps = readSteps(t, f.manual)
	f.copyDeployDir(t)
	f.followFirstSteps(t)
	for _, c := range f.clusters {
		c.useHelm(t, helm)
	}

	repository, tag, _ := strings.Cut(f.images.product, ":")
	lines := slices.Concat(f.steps.secrets, f.steps.helm, f.steps.rest[1:], f.steps.restart) // the rest begins with kustomize's last step
	script := replace(t, strings.Join(lines, "\n"), "registry.example.com/isthmus", repository, "v0.1.0", tag)
	script = replace(t, script, " --set ", " --set-string ") // the rig's tag is a number
	each(t, f.clusters, func(c *cluster) error { return f.runSteps(c, script) })
}

// copyDeployDir copies deploy/ and substitutes the test images.
func (f *fleet) copyDeployDir(t testing.TB) {
	t.Helper()
	copied := filepath.Join(f.dir, "deploy")
	require.NoError(t, os.CopyFS(copied, os.DirFS(deployDir)))
	// Files under build would count as packages of this module.
	require.NoError(t, filepath.WalkDir(copied, func(path string, _ fs.DirEntry, err error) error {
		if err == nil && filepath.Ext(path) == ".go" {
			err = os.Remove(path)
		}
		return err
	}))
	name, tag, found := strings.Cut(f.images.product, ":")
	require.True(t, found, "an image needs a tag: %s", f.images.product)
	f.edit(t, "overlays/cluster/kustomization.yaml", "registry.example.com/isthmus", name, "newTag: v0.1.0", fmt.Sprintf("newTag: %q", tag))
	// These clusters test every kind of gateway and of expose, which requireTunnel overrides, and aliases outside their namespaces.
	// Clusters that connect installs keep the strict settings.
	f.edit(t, "overlays/cluster/watcher.yaml", "gossip:", "security: {requireTunnel: false, trustedNamespaces: [demo, traefik]}\ngossip:")
	f.edit(t, "examples/echo.yaml", "traefik/whoami:v1.11.0", f.images.pod)
}

// edit replaces text in a file of the copied directory.
func (f *fleet) edit(t testing.TB, file string, pairs ...string) {
	t.Helper()
	path := filepath.Join(f.dir, "deploy", file)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte(replace(t, string(text), pairs...)), 0o600))
}

// runSteps runs commands in the copied directory, after the one that selects the cluster.
func (f *fleet) runSteps(c *cluster, lines ...string) error {
	script := strings.Join(append([]string{f.settings[c]}, lines...), "\n")
	script = strings.NewReplacer("~/", f.dir+"/", "$HOME/", f.dir+"/").Replace(script) // keys stay out of the real home directory
	_, err := c.shell(filepath.Join(f.dir, "deploy"), script, "")
	return err
}

// addSettings gives a cluster the gateway set that Services may name, and sends clients of `called` to the last
// cluster as long as that can serve.
func (f *fleet) addSettings(t testing.TB, c *cluster) {
	t.Helper()
	path := filepath.Join(f.dir, "deploy", "overlays", c.name, "watcher.yaml")
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, fmt.Appendf(text, settings, c.name, f.clusters[len(f.clusters)-1].name), 0o600))
}

// configure gives a cluster the watcher.yaml that it was installed with and these fields, and waits until the
// watchers have taken it. They run on.
func (f *fleet) configure(t testing.TB, c *cluster, fields string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(f.dir, "deploy", "overlays", c.name, "watcher.yaml"))
	require.NoError(t, err)
	deployment, err := c.client.AppsV1().Deployments("isthmus").Get(t.Context(), "isthmus-watcher", metav1.GetOptions{})
	require.NoError(t, err)
	var name string
	for _, v := range deployment.Spec.Template.Spec.Volumes {
		if v.ConfigMap != nil {
			name = v.ConfigMap.Name
		}
	}
	config, err := c.client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), name, metav1.GetOptions{})
	require.NoError(t, err)
	was, now := map[string]any{}, map[string]any{}
	require.NoError(t, yaml.Unmarshal([]byte(config.Data["watcher.yaml"]), &was))
	require.NoError(t, yaml.Unmarshal(text, &now))
	require.NoError(t, yaml.Unmarshal([]byte(fields), &now))
	if reflect.DeepEqual(was, now) {
		return
	}
	text, err = yaml.Marshal(now)
	require.NoError(t, err)
	config.Data["watcher.yaml"] = string(text)
	began := time.Now()
	_, err = c.client.CoreV1().ConfigMaps("isthmus").Update(t.Context(), config, metav1.UpdateOptions{})
	require.NoError(t, err)
	c.awaitFiles(t, "app.kubernetes.io/name=isthmus-watcher", "configuration reloaded", began)
}

// keepDNS restores the Corefile of an existing cluster when the test ends.
func (f *fleet) keepDNS(t *testing.T, c *cluster) {
	t.Helper()
	if f.rig != "" {
		return
	}
	config, err := c.client.CoreV1().ConfigMaps("kube-system").Get(t.Context(), "coredns", metav1.GetOptions{})
	require.NoError(t, err, "this needs a CoreDNS that kubeadm would install")
	patch := fmt.Sprintf(`{"data": {"Corefile": %q}}`, config.Data["Corefile"])
	t.Cleanup(func() {
		_, err := c.shell("", `kubectl -n kube-system patch configmap coredns --type merge -p "$(cat)"`, patch)
		_, again := c.shell("", "kubectl -n kube-system rollout restart deployment coredns", "")
		if err := errors.Join(err, again); err != nil {
			t.Errorf("the cluster's Corefile is not what it was: %v", err)
		}
	})
}

// uninstall leaves a cluster that is not the rig's as it was.
func (f *fleet) uninstall(t *testing.T, c *cluster) {
	if err := f.runSteps(c, "kubectl delete --ignore-not-found -k overlays/$CLUSTER", "kubectl delete --ignore-not-found namespace demo"); err != nil {
		t.Error(err)
	}
}
