package install

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/install/dnsforward"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
)

const (
	// peersTimeout is how long watchers may take to exchange heartbeats.
	peersTimeout = 45 * time.Second
	// secretTimeout covers the kubelet's update of a mounted Secret: up to a minute for its sync period, and another for its cache.
	secretTimeout = 3 * time.Minute
	// firstTestTimeout covers the provisioning of a cloud load balancer. `isthmus test` expects it to exist, and uses testTimeout.
	firstTestTimeout = 5 * time.Minute
	testTimeout      = 30 * time.Second
)

// testPodLabel selects the test Pod, which is both server and client.
const testPodLabel = "app=hello"

// testManifests are a server that responds with its cluster's name, and its exported Service.
const testManifests = `
apiVersion: v1
kind: Namespace
metadata: {name: isthmus-test, labels: {app.kubernetes.io/part-of: isthmus}}
---
apiVersion: v1
kind: Service
metadata: {name: hello-CLUSTER, namespace: isthmus-test, annotations: {isthmus.dev/export: "true"}}
spec:
  selector: {app: hello}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hello, namespace: isthmus-test}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: hello
          image: IMAGE
          args: [hello, --name, CLUSTER]
          readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
          livenessProbe: {httpGet: {path: /, port: 8080}, timeoutSeconds: 10}
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
`

// awaitPeers waits until the cluster has heartbeats from all others in the fleet. A single cluster waits for any known peer, such as
// one that invited it.
func (f *fleet) awaitPeers(ctx context.Context, c *cluster) error {
	limit, reason := f.peersLimit()
	hint := ""
	err := f.progress(c).Await(ctx, limit, func(ctx context.Context) (string, error) {
		s, err := c.status(ctx)
		if err != nil {
			return "", err
		}
		reachable, alone := map[string]bool{}, true
		for _, other := range s.Clusters {
			reachable[other.Name] = other.AgeSeconds != nil && time.Duration(*other.AgeSeconds)*time.Second < locality.SilentAfter
			alone = alone && (other.Name == c.Name || !reachable[other.Name])
		}
		var missing []string
		for _, other := range f.clusters {
			if !reachable[other.Name] {
				missing, hint = append(missing, other.Name), other.addressHint()
			}
		}
		if known := c.peerNames(); alone && len(f.clusters) == 1 && len(known) > 0 {
			missing = []string{strings.Join(known, " or ")}
		}
		if len(missing) == 0 {
			return "", nil
		}
		text := "waiting for a heartbeat from " + strings.Join(missing, ", ")
		text += reason
		for _, p := range s.Problems {
			return text + ": " + p.Text + ": " + p.Remedy, nil
		}
		return text, nil
	})
	if err != nil {
		return fmt.Errorf("%w%s", err, hint)
	}
	return nil
}

// peersLimit returns how long awaitPeers waits, and why if that is longer than usual.
func (f *fleet) peersLimit() (limit time.Duration, reason string) {
	limit = peersTimeout
	for _, c := range f.clusters {
		if c.expired && len(c.secrets) > 0 && secretTimeout > limit {
			limit, reason = secretTimeout, " (new certificates reach Pods within two minutes)"
		}
		if left := time.Until(c.warmsUpUntil).Round(time.Minute); left > limit {
			limit, reason = left, " (a new load balancer can take 10 minutes to forward connections)"
		}
	}
	return limit, reason
}

// testConnectivity returns a step in which a Pod in each cluster sends a request to a service in each other cluster.
func (f *fleet) testConnectivity(limit time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		defer f.deleteTestServers(ctx)
		if err := f.inParallel(f.startTestServer)(ctx); err != nil {
			return err
		}
		return f.inParallel(func(ctx context.Context, from *cluster) error {
			if err := f.probeOthers(ctx, from, limit); err != nil {
				return err
			}
			return f.reportMasquerading(ctx, from, from.requestFromTestPod)
		})(ctx)
	}
}

func (f *fleet) probeOthers(ctx context.Context, from *cluster, limit time.Duration) error {
	for _, to := range f.clusters {
		if to == from {
			continue
		}
		if values.ExposeMode.Get(to.values) == "none" {
			f.report(from, "skipping the test of %s, where exported Services get no gateway (--expose)", to.Name)
			continue
		}
		if to.exposesByTunnel() && !from.hasTunnel() {
			missing := "tunnel.enabled"
			if from.serviceType() == string(corev1.ServiceTypeClusterIP) { // remote clusters can't reach it
				missing += " and tunnel.advertise"
			}
			f.report(from, "skipping the test of %s, whose exported Services require a tunnel. %s has none (set %s in --values)", to.Name, from.Name, missing)
			continue
		}
		err := f.progress(from).Await(ctx, limit, func(ctx context.Context) (string, error) { return from.probeCluster(ctx, to) })
		if err != nil {
			return err
		}
		f.report(from, "a Pod reached http://%s in %s", to.helloName(), to.Name)
	}
	return nil
}

func (c *cluster) helloName() string { return c.testHost("hello-" + c.Name) }

func (c *cluster) testHost(service string) string {
	return service + "." + kubeclient.TestNamespace + "." + c.zone()
}

// startTestServer deploys the test server and waits until it is available.
func (f *fleet) startTestServer(ctx context.Context, c *cluster) error {
	watchers, err := c.Client.AppsV1().Deployments(namespace).Get(ctx, "isthmus-watcher", metav1.GetOptions{})
	if err != nil {
		return err
	}
	image := watchers.Spec.Template.Spec.Containers[0].Image
	objects, err := c.testServerObjects(ctx, image, f.names())
	if err != nil {
		return err
	}
	if err := f.progress(c).Await(ctx, kubeclient.RolloutTimeout, c.NamespaceDeleted(kubeclient.TestNamespace)); err != nil { // of the last run
		return err
	}
	if err := c.Apply(ctx, objects...); err != nil {
		return err
	}
	return f.progress(c).Await(ctx, kubeclient.RolloutTimeout, func(ctx context.Context) (string, error) {
		server, err := c.Client.AppsV1().Deployments(kubeclient.TestNamespace).Get(ctx, "hello", metav1.GetOptions{})
		if err != nil || server.Status.AvailableReplicas > 0 {
			return "", err
		}
		return "waiting for the test server", c.PodStartError(ctx, kubeclient.TestNamespace, image)
	})
}

// testServerObjects returns the test server's objects, with copies of the image pull Secrets. clients are the clusters under test.
func (c *cluster) testServerObjects(ctx context.Context, image string, clients []string) ([]*unstructured.Unstructured, error) {
	manifests := strings.NewReplacer("IMAGE", image, "CLUSTER", c.Name).Replace(testManifests)
	if c.needsDNSConfig() {
		fields, err := dnsforward.PodFields(ctx, &c.Cluster, kubeclient.TestNamespace)
		if err != nil {
			return nil, err
		}
		manifests += "      " + strings.ReplaceAll(fields, "\n", "\n      ")
	}
	objects, err := kubeclient.DecodeObjects([]byte(manifests))
	if err != nil {
		return nil, err
	}
	objects = slices.Replace(objects, 1, 2, c.testServices(objects[1], clients)...)
	pulls, found := values.ImagePullSecrets.Lookup(c.values)
	if !found {
		return objects, nil
	}
	for _, pull := range pulls {
		name, _, _ := unstructured.NestedString(pull.(map[string]any), "name") // the chart's schema refuses others
		secret, err := c.Client.CoreV1().Secrets(namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return nil, err
		}
		data := map[string]any{}
		for key, value := range secret.Data {
			data[key] = base64.StdEncoding.EncodeToString(value)
		}
		objects = slices.Insert(objects, 1, &unstructured.Unstructured{Object: map[string]any{ // after the namespace
			"apiVersion": "v1", "kind": "Secret", "type": string(secret.Type), "data": data, "metadata": map[string]any{"name": name, "namespace": kubeclient.TestNamespace},
		}})
	}
	return objects, unstructured.SetNestedSlice(objects[len(objects)-1].Object, pulls, "spec", "template", "spec", "imagePullSecrets")
}

// testServices adapts the test Service to the cluster, and adds the one that reportMasquerading needs.
func (c *cluster) testServices(hello *unstructured.Unstructured, clients []string) []*unstructured.Unstructured {
	annotations := hello.GetAnnotations()
	if allowed := values.DefaultClients.Get(c.values); allowed == "namespace" || allowed == "none" {
		// Whole clusters by name: every release with a tunnel reads that form, and it matches unidentified Pods.
		annotations[export.AnnotationClients] = strings.Join(clients, ",")
		hello.SetAnnotations(annotations)
	}
	if c.addressService() == "" {
		return []*unstructured.Unstructured{hello}
	}
	address := hello.DeepCopy()
	address.SetName(c.addressService())
	annotations[export.AnnotationProxyProtocol] = "v2"
	address.SetAnnotations(annotations)
	return []*unstructured.Unstructured{address, hello}
}

// requestFromTestPod makes the test Pod send an HTTP request to a host.
func (c *cluster) requestFromTestPod(ctx context.Context, host string) (r Reply, err error) {
	out, err := c.Exec(ctx, kubeclient.TestNamespace, testPodLabel, append(slices.Clone(helloCommand), host)...)
	if json.Unmarshal(out, &r) != nil {
		return r, fmt.Errorf("the test Pod does not respond: %w", err)
	}
	return r, nil
}

// probeCluster sends one request from the test Pod to a remote cluster. It returns the failing step and its likely cause, "" on
// success.
func (c *cluster) probeCluster(ctx context.Context, to *cluster) (string, error) {
	name := to.helloName()
	r, err := c.requestFromTestPod(ctx, name)
	if err != nil {
		return "", err
	}
	switch {
	case r.Server == to.Name:
		return "", nil
	case len(r.Addresses) == 0 && r.Agents == "":
		return fmt.Sprintf("DNS: %s does not resolve (%s), although the agents resolve it: the cluster DNS does not forward the zone %s to them yet (deploy/README.md, \"Configure DNS forwarding\"). If it can't, as with Cloud DNS for GKE, connect with --dns pods", name, r.Problem, c.zone()), nil
	case len(r.Addresses) == 0:
		return fmt.Sprintf("DNS: %s does not resolve (%s): %s has no gateway for it yet: run `isthmus status` there", name, r.Agents, to.Name), nil
	case r.Server == "":
		return fmt.Sprintf("gateway: %s resolves to %s, which does not respond (%s): %s", name, strings.Join(r.Addresses, ", "), r.Problem, to.gatewayRemedy(c)), nil
	}
	return fmt.Sprintf("service: %s resolves to %s, where %q responds instead of %s", name, strings.Join(r.Addresses, ", "), r.Server, to.Name), nil
}

// deleteTestServers deletes the test namespaces, even after an interruption.
func (f *fleet) deleteTestServers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), kubeclient.RequestTimeout)
	defer cancel()
	_ = f.inParallel(func(ctx context.Context, c *cluster) error {
		err := kubeclient.IgnoreNotFound(c.Client.CoreV1().Namespaces().Delete(ctx, kubeclient.TestNamespace, metav1.DeleteOptions{}))
		if err != nil {
			f.report(c, "delete the namespace %s: %v", kubeclient.TestNamespace, err)
		}
		return nil
	})(ctx)
}
