package main

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/engine"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"

	"github.com/isthmus-dns/isthmus/deploy"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
)

const valuesWithPasswords = `clusterset: prod
cluster: west
podIdentity: false
importServices: false
via: [hub=hub.example.net:443]
proxy: {url: "http://me:url-s3cret@proxy.example.net:3128"}
watcher: {extraEnv: [{name: HTTPS_PROXY, value: "http://me:env-s3cret@proxy.example.net:3128"}]}
tunnel: {enabled: true, extraEnv: [{name: OTEL_EXPORTER_OTLP_HEADERS, value: x-team=header-s3cret}]}
agent: {extraEnv: [{name: PIN, value: s3cret}]}
extraObjects:
  - {apiVersion: v1, kind: Secret, metadata: {name: mine}, stringData: {a: object-s3cret}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: mine}, data: {A: map-s3cret}}
`

const leakingLog = `{"level":"WARN","msg":"proxy refused","url":"http://me:url-s3cret@proxy.example.net:3128","password":"a s3cret"}
{"level":"WARN","msg":"partial ejection","path":"/reset/s3cret"}
exporter: invalid header x-team=header-s3cret, or env-s3cret
-----BEGIN PRIVATE KEY-----
s3cret
-----END PRIVATE KEY-----
`

const tenantObjects = `
{apiVersion: v1, kind: Service, metadata: {name: orders, namespace: shop}, spec: {selector: {isthmus.dev/routed: backend}}}
---
{apiVersion: v1, kind: Service, metadata: {name: backend, namespace: shop}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop, annotations: {isthmus.dev/export: "true", a/token: refused}}}
---
{apiVersion: v1, kind: Service, metadata: {name: unrelated, namespace: shop}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: orders-tunnel, namespace: shop,
  labels: {endpointslice.kubernetes.io/managed-by: import.isthmus.dev}}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: backend-1, namespace: shop,
  labels: {kubernetes.io/service-name: backend}}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: unrelated-1, namespace: shop,
  labels: {kubernetes.io/service-name: unrelated}}}
---
{apiVersion: v1, kind: Event, metadata: {name: orders.1, namespace: shop}, reason: Routed, message: "via http://me:url-s3cret@proxy"}
`

// apiServer is a mock, because a real one has neither logs nor port-forwards without a kubelet.
type apiServer struct {
	objects []*unstructured.Unstructured
	log     string
	// refuses returns true for the paths that fail.
	refuses func(path string) bool

	mu       sync.Mutex
	requests []string
}

func (s *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	s.requests = append(s.requests, r.Method+" "+r.URL.Path)
	s.mu.Unlock()

	w.Header().Set("Content-Type", "application/json")
	switch last := path.Base(r.URL.Path); {
	case s.refuses != nil && s.refuses(r.URL.Path):
		http.Error(w, "no route to host", http.StatusBadGateway)
	case last == "version":
		fmt.Fprint(w, `{"gitVersion": "v1.37.0"}`)
	case last == "log":
		fmt.Fprintf(w, "%sprevious=%s\n", s.log, r.FormValue("previous"))
	case last == "portforward":
		forwardToPod(w, r)
	case last == "isthmus-watcher":
		_ = json.NewEncoder(w).Encode(s.find("ClusterRoleBinding", last))
	default:
		s.list(w, r)
	}
}

func (s *apiServer) find(kind, name string) *unstructured.Unstructured {
	matches := func(o *unstructured.Unstructured) bool { return o.GetKind() == kind && o.GetName() == name }
	return s.objects[slices.IndexFunc(s.objects, matches)]
}

func (s *apiServer) list(w http.ResponseWriter, r *http.Request) {
	selector, _ := labels.Parse(r.FormValue("labelSelector"))
	name, hasName := strings.CutPrefix(r.FormValue("fieldSelector"), "metadata.name=")
	items := slices.DeleteFunc(slices.Clone(s.objects), func(o *unstructured.Unstructured) bool {
		resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
		collection := o.GetAPIVersion() + "/" + resource.Resource
		if strings.Contains(r.URL.Path, "/namespaces/") {
			collection = o.GetAPIVersion() + "/namespaces/" + o.GetNamespace() + "/" + resource.Resource
		}
		isSelected := selector.Matches(labels.Set(o.GetLabels())) && (!hasName || o.GetName() == name)
		return !strings.HasSuffix(r.URL.Path, collection) || !isSelected
	})

	first, _ := strconv.Atoi(r.FormValue("continue"))
	limit, _ := strconv.Atoi(r.FormValue("limit"))
	page := &unstructured.UnstructuredList{Object: map[string]any{"apiVersion": "v1", "kind": "List"}}
	for _, item := range items[first:min(first+limit, len(items))] {
		page.Items = append(page.Items, *item)
	}
	if first+limit < len(items) {
		page.SetContinue(strconv.Itoa(first + limit))
	}
	_ = json.NewEncoder(w).Encode(page)
}

// forwardToPod is a kubelet whose Pods respond with the port and the path of each request. They fail for /api/v1/hosts.
func forwardToPod(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost { // WebSocket
		http.Error(w, "want SPDY", http.StatusBadRequest)
		return
	}
	_, _ = httpstream.Handshake(r, w, []string{"portforward.k8s.io"})
	conn := spdy.NewResponseUpgrader().UpgradeResponse(w, r, func(stream httpstream.Stream, replied <-chan struct{}) error {
		go func() {
			<-replied
			defer stream.Close()
			if stream.Headers().Get("streamType") != "data" {
				return
			}
			request, err := http.ReadRequest(bufio.NewReader(stream))
			if err != nil {
				return
			}
			status := http.StatusOK
			if request.URL.Path == "/api/v1/hosts" {
				status = http.StatusNotFound
			}
			fmt.Fprintf(stream, "HTTP/1.0 %d X\r\n\r\n:%s%s", status, stream.Headers().Get("port"), request.URL)
			if request.URL.Path == "/api/v1/status" {
				fmt.Fprint(stream, " proxy http://me:url-s3cret@proxy.example.net")
			}
		}()
		return nil
	})
	<-conn.CloseChan()
}

// installChart renders the chart into the namespace edge, with a Pod for each workload. It adds the copies that tools keep.
func installChart(t *testing.T) *apiServer {
	chart, err := deploy.Chart()
	require.NoError(t, err)
	given, err := common.ReadValues([]byte(valuesWithPasswords))
	require.NoError(t, err)
	release := common.ReleaseOptions{Name: "isthmus", Namespace: "edge", IsInstall: true}
	capabilities := common.DefaultCapabilities.Copy()
	capabilities.KubeVersion = common.KubeVersion{Version: "v1.37.0", Major: "1", Minor: "37"}
	values, err := commonutil.ToRenderValues(chart, given, release, capabilities)
	require.NoError(t, err)
	files, err := engine.Render(chart, values)
	require.NoError(t, err)

	maps.DeleteFunc(files, func(name, _ string) bool { return path.Ext(name) != ".yaml" })
	files["tenant"] = tenantObjects
	files["connect"] = fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, data: {values.yaml: %q},
  metadata: {name: isthmus-values, namespace: edge, labels: {app.kubernetes.io/part-of: isthmus}}}`, valuesWithPasswords)
	s := &apiServer{log: leakingLog}
	s.objects, err = kubeclient.DecodeObjects([]byte("---\n" + strings.Join(slices.Collect(maps.Values(files)), "\n---\n")))
	require.NoError(t, err)

	for _, o := range s.objects {
		applied, err := o.MarshalJSON()
		require.NoError(t, err)
		const lastApplied = "kubectl.kubernetes.io/last-applied-configuration"
		require.NoError(t, unstructured.SetNestedField(o.Object, string(applied), "metadata", "annotations", lastApplied))
		template, isWorkload, _ := unstructured.NestedMap(o.Object, "spec", "template")
		if isWorkload {
			s.addPod(template, o.GetName(), "0", "True")
		}
	}
	return s
}

// addPod adds a running Pod. One that is not ready has crashed before.
func (s *apiServer) addPod(content map[string]any, workload, suffix, ready string) {
	container := map[string]any{"name": strings.TrimPrefix(workload, "isthmus-"), "state": map[string]any{"running": map[string]any{}}}
	if ready == "False" {
		container["lastState"] = map[string]any{"terminated": map[string]any{}}
	}
	content["status"] = map[string]any{
		"phase": "Running", "containerStatuses": []any{container}, "conditions": []any{map[string]any{"type": "Ready", "status": ready}},
	}
	pod := &unstructured.Unstructured{Object: content}
	pod.SetAPIVersion("v1")
	pod.SetKind("Pod")
	pod.SetNamespace("edge")
	pod.SetName(workload + "-" + suffix)
	pod.SetLabels(map[string]string{"app.kubernetes.io/name": workload})
	s.objects = append(s.objects, pod)
}

// bugReport runs the command in a directory, and returns its output and the files of the only archive there.
func bugReport(t *testing.T, s *apiServer, dir string, args ...string) (output string, files map[string]string) {
	server := httptest.NewServer(s)
	defer server.Close()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{clusters: [{name: a, cluster: {server: %q}}], contexts: [{name: west, context: {cluster: a}}]}`, server.URL)
	require.NoError(t, os.WriteFile(kubeconfig, []byte("---\n"+config), 0o600))
	code, output, stderr := run(t, dir, append([]string{"bug-report", "--context", "west", "--kubeconfig", kubeconfig}, args...)...)
	require.Equal(t, exitOK, code, stderr)
	require.Empty(t, stderr)

	written, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, written, 1)
	require.Contains(t, output, "Wrote "+written[0].Name())
	info, err := written[0].Info()
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
	return output, readArchive(t, filepath.Join(dir, written[0].Name()))
}

func readArchive(t *testing.T, name string) map[string]string {
	file, err := os.Open(name)
	require.NoError(t, err)
	defer file.Close()
	uncompressed, err := gzip.NewReader(file)
	require.NoError(t, err)

	files := map[string]string{}
	for archive := tar.NewReader(uncompressed); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		require.NoError(t, err)
		content, err := io.ReadAll(archive)
		require.NoError(t, err)
		_, name, _ := strings.Cut(header.Name, "/")
		files[name] = string(content)
	}
}

func TestBugReport(t *testing.T) {
	t.Parallel()
	s := installChart(t)
	encoded := base64.StdEncoding.EncodeToString([]byte("url-s3cret"))
	require.Equal(t, map[string]any{"password": encoded}, s.find("Secret", "isthmus-proxy-url").Object["data"])

	t.Run("has no credentials", func(t *testing.T) {
		output, files := bugReport(t, s, t.TempDir())
		require.Regexp(t, `Wrote isthmus-bug-report-west-\d{8}-\d{6}\.tar\.gz`, output)
		for name, content := range files {
			for _, unwanted := range []string{"s3cret", encoded, "PRIVATE KEY", "kind: Secret", "unrelated", "460MiB"} {
				require.NotContains(t, content, unwanted, name)
			}
		}
		for _, request := range s.requests {
			require.NotContains(t, request, "secrets")
			require.Regexp(t, `^GET |/portforward$`, request)
		}

		for name, want := range map[string]string{
			"versions.txt":                          "v1.37.0",
			"installation/configmaps.yaml":          "url: http://REDACTED@proxy.example.net:3128",
			"installation/deployments.yaml":         "name: OTEL_EXPORTER_OTLP_HEADERS",
			"installation/pods.yaml":                "name: PIN",
			"installation/networkpolicies.yaml":     "name: isthmus-tunnel",
			"services/routed.yaml":                  "name: orders",
			"services/backends.yaml":                "name: backend",
			"services/annotated.yaml":               "name: cart",
			"services/endpointslices.yaml":          "name: orders-tunnel",
			"services/backend-endpointslices.yaml":  "name: backend-1",
			"services/events.yaml":                  "reason: Routed",
			"pods/isthmus-watcher-0/log.txt":        "proxy refused",
			"pods/isthmus-watcher-0/status.json":    ":8080/api/v1/status",
			"pods/isthmus-watcher-0/failover.json":  ":8080/api/v1/failover",
			"pods/isthmus-watcher-0/goroutines.txt": ":8080/debug/pprof/goroutine?debug=1",
			"pods/isthmus-tunnel-0/clients.json":    ":8080/clients",
			"pods/isthmus-tunnel-0/heap.pprof":      ":8080/debug/pprof/heap",
			"pods/isthmus-agent-0/heap.pprof":       ":6053/debug/pprof/heap",
		} {
			require.Contains(t, files[name], want, name)
		}
		require.Contains(t, files["installation/configmaps.yaml"], "pprof 127.0.0.1:6053", "agents serve profiles on loopback only")
		require.Equal(t, "pods/isthmus-watcher-0/hosts.json: status 404 Not Found\n", files["missing.txt"])
		require.Contains(t, output, files["missing.txt"])
	})

	t.Run("nodes are unreachable", func(t *testing.T) {
		down := &apiServer{objects: s.objects}
		down.refuses = func(p string) bool { return strings.Contains(p, "/pods/") || path.Base(p) == "nodes" }
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "old.tar.gz"), nil, 0o644))
		_, files := bugReport(t, down, dir, "--output", "old.tar.gz")
		require.Contains(t, files["services/routed.yaml"], "name: orders")
		for _, want := range []string{"nodes.txt: ", "isthmus-watcher-0/log.txt: ", "isthmus-agent-0/goroutines.txt, heap.pprof: "} {
			require.Contains(t, files["missing.txt"], want)
		}
	})

	t.Run("API server is down", func(t *testing.T) {
		output, files := bugReport(t, &apiServer{refuses: func(string) bool { return true }}, t.TempDir())
		require.Contains(t, files["versions.txt"], "CLI: isthmus ")
		require.Contains(t, files["missing.txt"], "found no watcher Pod")
		require.Contains(t, output, "more, which missing.txt in the archive lists")
	})

	t.Run("many agents", func(t *testing.T) {
		large := &apiServer{objects: slices.Clone(s.objects)}
		for i := 1; i < 1100; i++ {
			large.addPod(map[string]any{}, "isthmus-agent", strconv.Itoa(i), "True")
		}
		large.addPod(map[string]any{}, "isthmus-agent", "crashed", "False")
		_, files := bugReport(t, large, t.TempDir())
		require.Equal(t, 1101, strings.Count(files["installation/agents.txt"], "isthmus-agent-"))
		require.Equal(t, "previous=true\n", files["pods/isthmus-agent-crashed/previous-log.txt"])
		require.Contains(t, files["missing.txt"], "1091 of 1101 Pods of isthmus-agent")
		require.Less(t, len(large.requests), 200)
	})

	t.Run("long log", func(t *testing.T) {
		if testing.Short() {
			t.Skip("too slow for the race detector")
		}
		line := strings.Repeat("x", 999) + "\n"
		verbose := &apiServer{objects: s.objects, log: strings.Repeat(line, 5000)}
		verbose.refuses = func(p string) bool { return strings.Contains(p, "/pods/") && !strings.Contains(p, "tunnel-0/log") }
		_, files := bugReport(t, verbose, t.TempDir())
		log := files["pods/isthmus-tunnel-0/log.txt"]
		require.InDelta(t, 4<<20-len(line), len(log), float64(len(line)))
		require.True(t, strings.HasPrefix(log, line) && strings.HasSuffix(log, "previous=\n"), "it has the last lines, whole")
		require.Contains(t, files["missing.txt"], "isthmus-tunnel-0/log.txt: cut off at 4 MiB")
	})
}
