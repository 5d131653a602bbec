//go:build integration

package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// mountedConfigs returns the files that a form's Pods mount, by name.
func mountedConfigs(t *testing.T, objects []*unstructured.Unstructured) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, object := range objects {
		if object.GetKind() != "ConfigMap" || object.GetLabels()["grafana_dashboard"] != "" {
			continue
		}
		data, _, err := unstructured.NestedStringMap(object.Object, "data")
		require.NoError(t, err)
		for name, text := range data {
			files[name] = text
		}
	}
	return files
}

// filled puts values in where overlays/cluster waits for one, which `isthmus
// check` refuses as it is.
var filled = strings.NewReplacer("CLUSTER", "west", "PEER", "198.51.100.1")

// TestConfigurationsAreValid checks that `isthmus check` accepts every form outside its Pods.
func TestConfigurationsAreValid(t *testing.T) {
	binary := need.Path(t, "ISTHMUS_BIN", "build")
	all := forms(t)
	all["helm, watcher.yaml"] = rendered(t, "network=n1", "agent.zones={global,mesh.example,10.in-addr.arpa}", "routing.spillBelow=40%", "locality=us-west1/us-west1-a", "source.export=all",
		"gateways[0].name=default", "gateways[0].addresses={192.0.2.10}", "gateways[0].port=15443", "gateways[0].check.type=tcp",
		"gateways[0].zone=us-west1-a", "gateways[0].weight=1", "gateways[1].name=edge", "gateways[1].hostname=lb.example.net",
		`expose.loadBalancer.annotations.example\.com/internal=yes`, "expose.loadBalancer.class=example.com/lb",
		"import.clusters.allow={*}", "import.clusters.deny={test-*}", "import.rules[0].clusters={partner-*}",
		"import.rules[0].namespaces={shop}", "import.rules[0].services=500", "import.rules[0].bytes=4MiB", "import.rules[0].aliases=false",
		"import.owners.production={central}", "import.networks.vpc-1={west}", "import.virtualIPs=always", "import.maxVirtualIPs=2000", "mcs=true",
		"forget=48h", "routing.order=locality", "routing.affinity=none", "routing.failover[0].from=us-west1",
		"routing.failover[0].to={us-central1}", "routing.distribute[0].from=us-west1/*", "routing.distribute[0].to.us-west1/*=80",
		"routing.distribute[0].to.us-central1/*=20", "routing.services[0].match=production/payment-*",
		"routing.services[0].order=latency", "routing.services[0].affinity=client",
		"health.interval=2s", "health.timeout=500ms", "health.unhealthy=2", "health.healthy=1")
	for name, objects := range all {
		t.Run(name, func(t *testing.T) {
			files := mountedConfigs(t, objects)
			require.Len(t, files, 2)
			for flag, file := range map[string]string{"-c": "watcher.yaml", "--conf": "Corefile"} {
				path := filepath.Join(t.TempDir(), file)
				text := filled.Replace(files[file])
				require.NotEmpty(t, text, file)
				require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
				out, err := exec.Command(binary, "check", flag, path).CombinedOutput()
				lines := strings.Split(strings.TrimSpace(string(out)), "\n")
				if file == "watcher.yaml" {
					require.NoError(t, err, "%s\n%s", out, text)
					require.Len(t, lines, 3, "the note, what is encrypted, and ok: %s\n%s", out, text)
					require.Contains(t, lines[0], "tls: not checked")
					continue
				}

				require.NoError(t, err, "%s\n%s", out, text)
				if name == "main-dns" {
					require.Contains(t, lines[0], "kubernetes: access to the API server is not checked")
					lines = lines[1:]
				}
				require.Len(t, lines, 2, "the note, and the result: %s\n%s", out, text)
				require.Contains(t, lines[0], "tls: not checked")
			}
		})
	}
}

// identities returns the Pod identities that watcher.yaml and the Corefile require.
func identities(t *testing.T, objects []*unstructured.Unstructured) map[string]trust.ID {
	t.Helper()
	var config struct{ Clusterset, Cluster string }
	require.NoError(t, yaml.Unmarshal([]byte(mountedConfigs(t, objects)["watcher.yaml"]), &config))
	return map[string]trust.ID{
		"isthmus-watcher-tls": {Clusterset: config.Clusterset, Cluster: config.Cluster, Role: trust.Watcher},
		"isthmus-agent-tls":   {Clusterset: config.Clusterset, Cluster: config.Cluster, Role: trust.Agent},
		"isthmus-tunnel-tls":  {Clusterset: config.Clusterset, Cluster: config.Cluster, Role: trust.Tunnel},
	}
}

// TestCertManager runs cert-manager's controller, and checks that its Secrets have the right identities and that a
// watcher and an agent start with them.
func TestCertManager(t *testing.T) {
	t.Parallel()
	controller := need.Path(t, "ISTHMUS_CERT_MANAGER", "certmanager")
	for name, objects := range map[string][]*unstructured.Unstructured{
		"overlay": kustomize(t, filepath.Join("overlays", "cert-manager")),
		"helm":    rendered(t, "tls.certManager.enabled=true", "tunnel.enabled=true", "cluster=east", "clusterset=example.org"),
	} {
		t.Run(name, func(t *testing.T) {
			s := kubetest.Start(t)
			for _, kind := range []string{"issuers", "clusterissuers", "certificates", "certificaterequests"} {
				s.Apply(tool(t, filepath.Join("crds", "cert-manager.io_"+kind+".yaml")))
			}
			s.Apply(filepath.Join("base", "namespace.yaml"), filepath.Join("overlays", "cert-manager", "issuer.yaml")) // as the chart's values say
			want := identities(t, objects)
			s.ApplyObjects(caSecret(t, want["isthmus-watcher-tls"].Clusterset))
			s.ApplyObjects(objects...)
			startCertManager(t, s, controller)

			c := testcluster.New(t, want["isthmus-watcher-tls"].Cluster).Clusters[0]
			c.Rewrite("clusterset: "+testcluster.Name, "clusterset: "+want["isthmus-watcher-tls"].Clusterset)
			for secret, id := range want {
				base := filepath.Join(c.Dir, string(id.Role))
				files := trust.Files{Cert: base + ".crt", Key: base + ".key", CA: filepath.Join(c.Dir, "ca.crt")}
				data := awaitSecret(t, s, secret)
				for file, key := range map[string]string{files.Cert: "tls.crt", files.Key: "tls.key", files.CA: "ca.crt"} {
					require.NoError(t, os.WriteFile(file, data[key], 0o600))
				}
				got, err := trust.Load(files, id.Clusterset)
				require.NoError(t, err)
				require.Equal(t, id, got.ID())
			}
			c.Watcher.Start()
			c.Agent.Start()
			c.Sees(c)
		})
	}
}

// caSecret returns the Secret isthmus-ca with the files of `isthmus pki init`.
func caSecret(t *testing.T, clusterset string) *unstructured.Unstructured {
	t.Helper()
	root, err := trust.NewAuthority(clusterset)
	require.NoError(t, err)
	key, err := root.KeyPEM()
	require.NoError(t, err)
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
		"metadata":   map[string]any{"name": "isthmus-ca", "namespace": "isthmus"},
		"stringData": map[string]any{"tls.crt": string(root.CertPEM()), "tls.key": string(key)},
	}}
}

// startCertManager runs the controller as cluster-admin until the test ends.
func startCertManager(t *testing.T, s *kubetest.Cluster, controller string) {
	t.Helper()
	s.ApplyYAML(`
apiVersion: v1
kind: ServiceAccount
metadata: {name: cert-manager, namespace: isthmus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cert-manager}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: cert-manager, namespace: isthmus}]`)
	dir := t.TempDir()
	access := s.WriteKubeconfig(filepath.Join(dir, "kubeconfig"), s.Token("isthmus", "cert-manager"))
	testcluster.Program(t, dir, "cert-manager", controller, "-kubeconfig", access).Start()
}

// awaitSecret waits until cert-manager has written a Secret.
func awaitSecret(t *testing.T, s *kubetest.Cluster, name string) (data map[string][]byte) {
	t.Helper()
	wait.Within(t, 2*time.Minute, func(try wait.Try) {
		secret, err := s.Client().CoreV1().Secrets("isthmus").Get(t.Context(), name, metav1.GetOptions{})
		if err == nil {
			data = secret.Data
		}
		require.NotEmpty(try, data["tls.crt"])
	}, name)
	return data
}
