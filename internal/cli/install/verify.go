package install

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"
	"github.com/pires/go-proxyproto"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/internal/cli/install/dnsforward"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/pkg/dnswire"
	"github.com/isthmus-dns/isthmus/pkg/httpserver"
)

// This file tests connectivity as an application would: a Pod in one cluster sends a request to a service in another. It reports
// the step that fails, and whether Pod traffic is masqueraded. The caller chooses the clusters.

// testSite is a cluster that takes part in the test.
type testSite struct {
	*kubeclient.Cluster
	kubeclient.Progress
	Namespace      string         // of its installation
	Values         map[string]any // of its installation
	NeedsDNSConfig bool           // its Pods must name the agents
}

// testPodLabel selects the test Pod, which is both server and client.
const testPodLabel = "app=hello"

// testManifests are a server that responds with its cluster's name, and its exported Service. Each word in capitals stands for a
// whole string.
const testManifests = `
apiVersion: v1
kind: Namespace
metadata: {name: isthmus-test, labels: {app.kubernetes.io/part-of: isthmus}}
---
apiVersion: v1
kind: Service
metadata:
  name: SERVICE
  namespace: isthmus-test
  labels: {app.kubernetes.io/name: hello, app.kubernetes.io/part-of: isthmus}
  annotations: {isthmus.dev/export: "true"}
spec:
  selector: {app: hello}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hello, namespace: isthmus-test, labels: {app.kubernetes.io/name: hello, app.kubernetes.io/part-of: isthmus}}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello, app.kubernetes.io/name: hello, app.kubernetes.io/part-of: isthmus}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: hello
          image: IMAGE
          args: [hello, --name, CLUSTER]
          env: [{name: AGENTS_NAMESPACE, value: OWN_NAMESPACE}] # not a flag, which an older image would refuse
          readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
          livenessProbe: {httpGet: {path: /, port: 8080}, timeoutSeconds: 10}
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {memory: 128Mi}} # the server and a client
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
`

// Host returns the name of the test server in the clusterset.
func (s *testSite) Host() string { return s.testHost(discovery.SelfTestHelloService(s.Name)) }

func (s *testSite) testHost(service string) string {
	return service + "." + kubeclient.TestNamespace + "." + values.Zones(s.Values)[0]
}

// StartServer deploys the test server and waits until it is available. clients are the clusters under test.
func (s *testSite) StartServer(ctx context.Context, clients []string) error {
	watchers, err := s.Client.AppsV1().Deployments(s.Namespace).Get(ctx, "isthmus-watcher", metav1.GetOptions{})
	if err != nil {
		return err
	}
	image := watchers.Spec.Template.Spec.Containers[0].Image
	objects, err := s.ServerObjects(ctx, image, clients)
	if err != nil {
		return err
	}
	if err := s.Await(ctx, kubeclient.RolloutTimeout, s.NamespaceDeleted(kubeclient.TestNamespace)); err != nil { // of the last run
		return err
	}
	if err := s.Apply(ctx, objects...); err != nil {
		return err
	}
	return s.Await(ctx, kubeclient.RolloutTimeout, func(ctx context.Context) (string, error) {
		server, err := s.Client.AppsV1().Deployments(kubeclient.TestNamespace).Get(ctx, "hello", metav1.GetOptions{})
		if err != nil || server.Status.AvailableReplicas > 0 {
			return "", err
		}
		return "waiting for the test server", s.PodStartError(ctx, kubeclient.TestNamespace, image)
	})
}

// deleteHelloServer deletes the test namespace of a cluster, if there is one.
func deleteHelloServer(ctx context.Context, c *kubeclient.Cluster) error {
	// Kubernetes deletes the Pods of a namespace first. Its exports would be without any for some seconds, which makes
	// `isthmus failover check` fail. An error here changes only that.
	services := c.Client.CoreV1().Services(kubeclient.TestNamespace)
	for _, name := range []string{discovery.SelfTestHelloService(c.Name), discovery.SelfTestAddressService(c.Name)} {
		_ = services.Delete(ctx, name, metav1.DeleteOptions{})
	}
	return kubeclient.IgnoreNotFound(c.Client.CoreV1().Namespaces().Delete(ctx, kubeclient.TestNamespace, metav1.DeleteOptions{}))
}

// PlannedObjects returns the test server's objects as far as they are known before Isthmus is installed. podFields is YAML for the
// Pod's spec.
func (s *testSite) PlannedObjects(image string, clients []string, podFields string) ([]*unstructured.Unstructured, error) {
	// The values come from the cluster. Unquoted, they could add objects, which would be applied with the user's permissions.
	manifests := strings.NewReplacer(
		"IMAGE", strconv.Quote(image),
		"SERVICE", strconv.Quote(discovery.SelfTestHelloService(s.Name)),
		"CLUSTER", strconv.Quote(s.Name),
		"OWN_NAMESPACE", strconv.Quote(s.Namespace),
	).Replace(testManifests)

	objects, err := kubeclient.DecodeObjects([]byte(manifests + "      " + strings.ReplaceAll(podFields, "\n", "\n      ")))
	if err != nil {
		return nil, err
	}
	if pulls, found := values.ImagePullSecrets.Lookup(s.Values); found {
		err = unstructured.SetNestedSlice(objects[len(objects)-1].Object, pulls, "spec", "template", "spec", "imagePullSecrets")
	}
	return slices.Replace(objects, 1, 2, s.testServices(objects[1], clients)...), err
}

// ServerObjects returns the test server's objects, with copies of the image pull Secrets.
func (s *testSite) ServerObjects(ctx context.Context, image string, clients []string) (_ []*unstructured.Unstructured, err error) {
	fields := ""
	if s.NeedsDNSConfig {
		if fields, err = dnsforward.PodFields(ctx, s.Cluster, kubeclient.TestNamespace); err != nil {
			return nil, err
		}
	}
	objects, err := s.PlannedObjects(image, clients, fields)
	if err != nil {
		return nil, err
	}
	for _, pull := range values.ImagePullSecrets.Get(s.Values) {
		name, _, _ := unstructured.NestedString(pull.(map[string]any), "name") // the chart's schema refuses others
		secret, err := s.Client.CoreV1().Secrets(s.Namespace).Get(ctx, name, metav1.GetOptions{})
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
	return objects, nil
}

// testServices adapts the test Service to the cluster, and adds the one that ReportMasquerading needs.
func (s *testSite) testServices(hello *unstructured.Unstructured, clients []string) []*unstructured.Unstructured {
	annotations := hello.GetAnnotations()
	if allowed := values.DefaultClients.Get(s.Values); allowed == "namespace" || allowed == "none" {
		// Whole clusters by name, because that form matches unidentified Pods too.
		annotations[export.AnnotationClients] = strings.Join(clients, ",")
		hello.SetAnnotations(annotations)
	}
	if s.addressService() == "" {
		return []*unstructured.Unstructured{hello}
	}
	address := hello.DeepCopy()
	address.SetName(s.addressService())
	address.Object["spec"].(map[string]any)["selector"] = map[string]any{"app.kubernetes.io/name": "hello"} // some policies want it unique
	annotations[export.AnnotationProxyProtocol] = "v2"
	address.SetAnnotations(annotations)
	return []*unstructured.Unstructured{address, hello}
}

// Request makes the test Pod send an HTTP request to a host.
func (s *testSite) Request(ctx context.Context, host string) (r HelloReply, err error) {
	out, err := s.Exec(ctx, kubeclient.TestNamespace, testPodLabel, append(slices.Clone(helloCommand), host)...)
	if err := decodeOutput(out, err, &r); err != nil {
		return r, fmt.Errorf("the test Pod does not respond: %w", err)
	}
	return r, nil
}

// joinCauses returns the errors of an agent without their remedies, which are for a user in the cluster.
func joinCauses(all []string) string {
	var causes []string
	for _, text := range all {
		cause, _, _ := strings.Cut(text, ": run ")
		causes = append(causes, cause)
	}
	return strings.Join(causes, "; ")
}

// Probe is a condition that sends one request from the test Pod to a remote cluster. Its error names the failing step and the likely
// cause. remedy is for a gateway that does not respond.
func (s *testSite) Probe(
	ctx context.Context, to *testSite, remedy string, request func(context.Context, string) (HelloReply, error),
) (string, error) {
	name := to.Host()
	waiting := "waiting for a response from " + to.Name
	r, err := request(ctx, name)
	if err != nil {
		return waiting, err
	}

	addresses := finding.JoinMany(r.Addresses)
	switch {
	case r.Server == to.Name:
		return "", nil
	case slices.Contains(r.Causes, dnswire.CauseNoWatcher):
		return waiting, kubeclient.Transient("DNS: %s does not resolve, because DNS agents of %s are stale: they reach no watcher. "+
			"Run `isthmus status` there", name, s.Name)
	case len(r.Causes) > 0 && r.Agents != "":
		return waiting, kubeclient.Transient("DNS: %s does not resolve (%s): run `isthmus status` in %s and %s",
			name, finding.Printable(joinCauses(r.Causes)), s.Name, to.Name)
	case len(r.Addresses) == 0 && r.Agents == "":
		return waiting, kubeclient.Transient("DNS: %s does not resolve (%s), although the agents resolve it: the cluster DNS does not "+
			"forward the zone %s to them yet (deploy/README.md, \"Configure DNS forwarding\"). If it can't, as with Cloud DNS for GKE, "+
			"connect with --dns pods", name, r.Problem, values.Zones(s.Values)[0])
	case len(r.Addresses) == 0 && !strings.HasSuffix(r.Agents, "no such host"):
		return waiting, kubeclient.Transient("DNS: %s does not resolve, and the query to the agents of %s fails too (%s): "+
			"check the cluster DNS and the agents there", name, s.Name, r.Agents)
	case len(r.Addresses) == 0:
		return waiting, kubeclient.Transient("DNS: %s does not resolve (%s): %s has no gateway for it yet: run `isthmus status` there",
			name, r.Agents, to.Name)
	case r.Server == "":
		return waiting, kubeclient.Transient("gateway: %s resolves to %s, which does not respond (%s): %s",
			name, addresses, r.Problem, remedy)
	}
	return waiting, kubeclient.Transient("service: %s resolves to %s, where %q responds instead of %s", name, addresses, r.Server, to.Name)
}

// The tunnel identifies a client by its source address, which SNAT replaces. To detect that, the test Pod connects to a remote Service
// with the PROXY protocol, whose server responds with the address that the local tunnel saw. Comparing addresses needs neither
// podIdentity nor the access log, and does not depend on whether the tunnel knows the Pod yet.

const (
	// sourceSamples is the number of connections to check. Some networks masquerade only traffic that leaves the node, and a
	// connection may go to a tunnel Pod on the same one.
	sourceSamples = 4
	// sourceTimeout covers the delay between the virtual IPs of two Services that were created together.
	sourceTimeout = 15 * time.Second
)

// addressService returns the name of the test Service that responds with the client's address, "" if the cluster has none.
func (s *testSite) addressService() string {
	if values.ExposeMode.Get(s.Values) != config.ExposeTunnel {
		return ""
	}
	return discovery.SelfTestAddressService(s.Name)
}

// ReportMasquerading warns if the cluster's tunnel does not see the test Pod's own address, and reports whether it has warned. The
// test has succeeded, so only an interruption is an error.
func (s *testSite) ReportMasquerading(
	ctx context.Context, all []*testSite, request func(context.Context, string) (HelloReply, error),
) (bool, error) {
	if !values.TunnelEnabled.Get(s.Values) {
		return false, nil
	}
	seen, err := s.sampleSources(ctx, all, request)
	if err == nil && len(seen) > 0 {
		seen, err = s.withoutTestPods(ctx, seen)
	}
	switch {
	case ctx.Err() != nil:
		return false, ctx.Err()
	case err != nil:
		s.Report("could not check whether Pod traffic is masqueraded: %v", err)
	case len(seen) > 0:
		s.Report("Warning: Pod traffic is masqueraded: the tunnel sees the source address %s instead of the test Pod's. It can't identify this "+
			"cluster's Pods, so only whole-cluster entries of isthmus.dev/clients match them. Turn off kube-proxy's masqueradeAll, and make its "+
			"clusterCIDR and the nonMasqueradeCIDRs of ip-masq-agent cover all Pod addresses. Until then, enforced NetworkPolicies need tunnel.nodeCIDRs", seen[0])
		return true, nil
	}
	return false, nil
}

// sampleSources returns the test Pod's source addresses according to the first remote cluster that can tell.
// One that is not reached through the tunnel can't.
func (s *testSite) sampleSources(
	ctx context.Context, all []*testSite, request func(context.Context, string) (HelloReply, error),
) (seen []netip.Addr, err error) {
	for _, to := range all {
		if to.Name == s.Name || to.addressService() == "" {
			continue
		}
		host := to.testHost(to.addressService())
		err := s.Await(ctx, sourceTimeout, func(ctx context.Context) (string, error) {
			for len(seen) < sourceSamples {
				r, err := request(ctx, host)
				if err != nil || r.Server == "" {
					return "waiting for http://" + host, err
				}
				address, invalid := netip.ParseAddr(r.Server)
				if invalid != nil {
					break
				}
				seen = append(seen, address.Unmap().WithZone(""))
			}
			return "", nil
		})
		if err != nil || len(seen) > 0 {
			return seen, err
		}
	}
	return nil, nil
}

func (s *testSite) withoutTestPods(ctx context.Context, addresses []netip.Addr) ([]netip.Addr, error) {
	pods, err := s.Client.CoreV1().Pods(kubeclient.TestNamespace).List(ctx, metav1.ListOptions{LabelSelector: testPodLabel})
	if err != nil {
		return nil, err
	}
	for _, pod := range pods.Items {
		for _, ip := range pod.Status.PodIPs {
			addresses = slices.DeleteFunc(addresses, func(a netip.Addr) bool { return a.String() == ip.IP })
		}
	}
	return addresses, nil
}

// helloCommand takes a HOST, and prints a HelloReply. It is part of the protocol between versions that commands.go describes.
var helloCommand = []string{"/isthmus", "hello"}

// HelloReply is the result of a test Pod's request to a service in a remote cluster.
type HelloReply struct {
	Addresses []string `json:"addresses"`
	Agents    string   `json:"agents"`  // the error of a direct query to the agents, if one was made
	Server    string   `json:"server"`  // the response: the name of the cluster, or the client's address
	Problem   string   `json:"problem"` // the error of the step that failed
	// Causes are the Extended DNS Errors of an agent, for a name that does not resolve.
	Causes []string `json:"causes,omitempty"`
}

// ServeHello answers each request with the cluster's name until ctx ends. After a PROXY protocol header, it answers with the client's
// address instead.
func ServeHello(ctx context.Context, name string) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", ":8080")
	if err != nil {
		return err
	}
	return serve(ctx, listener, name)
}

func serve(ctx context.Context, listener net.Listener, name string) error {
	type connKey struct{}
	s := &http.Server{
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, conn)
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			text := name
			if header := r.Context().Value(connKey{}).(*proxyproto.Conn).ProxyHeader(); header != nil {
				if client, _, ok := header.IPs(); ok {
					text = client.String()
				}
			}
			fmt.Fprintln(w, text)
		}),
	}
	optional := func(proxyproto.ConnPolicyOptions) (proxyproto.Policy, error) { return proxyproto.USE, nil }
	return httpserver.Run(ctx, s, &proxyproto.Listener{Listener: listener, ConnPolicy: optional})
}

// CallHello resolves a host name and sends it an HTTP request, as an application in a Pod would.
func CallHello(ctx context.Context, host string) (r HelloReply) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	if r.Addresses, err = net.DefaultResolver.LookupHost(ctx, host+"."); err != nil {
		r.Problem = err.Error()
		address := "isthmus-dns." + cmp.Or(os.Getenv("AGENTS_NAMESPACE"), kubeclient.Namespace) + ".svc:53"
		agents := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 2 * time.Second}).DialContext(ctx, network, address)
		}}
		if _, err := agents.LookupHost(ctx, host+"."); err != nil {
			r.Agents = err.Error()
		}
		if reply, err := dns.ExchangeContext(ctx, dnswire.QueryWithCause(host, dns.TypeA), address); err == nil {
			r.Causes = dnswire.CauseOf(reply)
		}
		return r
	}
	var response *http.Response
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host, nil)
	if err == nil {
		response, err = (&http.Client{Timeout: 3 * time.Second}).Do(request)
	}
	if err != nil {
		r.Problem = err.Error()
		return r
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, 64))
	r.Server = strings.TrimSpace(string(text))
	if response.StatusCode != http.StatusOK || r.Server == "" {
		r.Server = response.Status
	}
	return r
}
