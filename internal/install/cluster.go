package install

import (
	"cmp"
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/internal/install/values"
)

// cluster is a Kubernetes cluster selected with --context: its clients, its observed state and its desired state.
type cluster struct {
	context   string // in the kubeconfig
	name      string // in the clusterset
	namespace string // of Isthmus. It differs from the constant only for the forwarder, which Helm installs
	config    *rest.Config
	client    kubernetes.Interface
	dynamic   dynamic.Interface
	mapper    meta.ResettableRESTMapper

	// Observed state:
	uid           string // of the namespace kube-system; identifies the cluster
	version       string
	apis          []string      // GROUP/VERSION
	nodes         []corev1.Node // when the command began
	warmsUpUntil  time.Time     // while its new load balancer may not forward yet
	installed     bool          // by connect, possibly incompletely
	caPEM         []byte        // the root CAs that its watchers trust
	expired       bool          // its certificates have expired
	hasTunnelCert bool          // its tunnel has a certificate
	seesPeers     bool          // its watchers receive heartbeats from a remote cluster
	unreachable   bool          // remote clusters have failed to connect to it
	proxyPassword string        // that its Pods use
	previous      stored        // written by the previous run

	// Desired state:
	stored
	sourceCIDRs []string       // the CIDRs from which its Pods connect to remote clusters
	podDNS      bool           // its DNS can't forward the zone
	secrets     []byte         // new certificates and the proxy's password, as YAML
	private     bool           // it is reached through relays, which `via` may not name yet
	proxy       map[string]any // from --proxy; it becomes a value together with `via`
	appointed   bool           // this command has chosen it as a relay
	relayEntry  string         // how private clusters name it in `via`, if it is a relay
}

// fieldManager owns what connect writes.
const fieldManager = "isthmus-connect"

// requestTimeout limits a request to an API server.
const requestTimeout = 15 * time.Second

// openFleet reads the kubeconfig and inspects each cluster.
func openFleet(ctx context.Context, o Options) (*fleet, error) {
	file, err := loadKubeconfig(o.Kubeconfig)
	if err != nil {
		return nil, err
	}
	f := &fleet{Options: o, start: time.Now()}
	for _, text := range o.Contexts {
		c, err := newCluster(file, text)
		if err != nil {
			return nil, err
		}
		f.clusters = append(f.clusters, c)
	}
	if err := f.inParallel(f.inspect)(ctx); err != nil {
		return nil, addRetireHint(o.PKI, err)
	}
	names, uids := map[string]string{}, map[string]string{}
	for _, c := range f.clusters {
		if other := uids[c.uid]; other != "" {
			return nil, fmt.Errorf("the contexts %s and %s point to the same cluster: omit one of them", other, c.context)
		}
		if other := names[c.name]; other != "" {
			return nil, fmt.Errorf("the clusters of the contexts %s and %s would both be named %s: rename one with --context NAME=%s", other, c.context, c.name, c.context)
		}
		names[c.name], uids[c.uid] = c.context, c.context
	}
	return f, nil
}

// inspect reads the cluster's observed state.
func (f *fleet) inspect(ctx context.Context, c *cluster) error {
	version, err := c.client.Discovery().ServerVersion()
	if err != nil {
		return err
	}
	c.version = version.GitVersion
	groups, err := c.client.Discovery().ServerGroups()
	if err != nil {
		return err
	}
	c.apis = metav1.ExtractGroupVersions(groups)
	nodes, err := c.client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	c.nodes = nodes.Items
	system, err := c.client.CoreV1().Namespaces().Get(ctx, metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		return err
	}
	c.uid = string(system.UID)
	if err := f.await(ctx, c, rolloutTimeout, c.namespaceDeleted(namespace)); err != nil { // disconnect was interrupted
		return err
	}
	stored, err := c.client.CoreV1().ConfigMaps(namespace).Get(ctx, stateConfigMap, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		in := namespace
		binding, err := c.client.RbacV1().ClusterRoleBindings().Get(ctx, "isthmus-watcher", metav1.GetOptions{})
		if err == nil && len(binding.Subjects) > 0 {
			in = binding.Subjects[0].Namespace // Helm may have used another one
		}
		_, err = c.client.AppsV1().Deployments(in).Get(ctx, "isthmus-watcher", metav1.GetOptions{})
		if err == nil {
			return fmt.Errorf("found an installation by kustomize or Helm: keep using that tool, or delete the namespace %s first", in)
		}
		return ignoreNotFound(err)
	}
	if err != nil {
		return err
	}
	c.installed = true
	if err := c.restore(stored.Data); err != nil {
		return fmt.Errorf("ConfigMap %s: %w", stateConfigMap, err)
	}
	c.name = cmp.Or(values.Cluster.Get(c.values), c.name)
	secret, err := c.client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-watcher-tls", metav1.GetOptions{})
	if err == nil {
		c.caPEM, c.expired = secret.Data["ca.crt"], certExpired(secret.Data["tls.crt"])
	}
	if ignoreNotFound(err) != nil {
		return err
	}
	if name := c.passwordSecret(); name != "" {
		if secret, err = c.client.CoreV1().Secrets(namespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
			c.proxyPassword = string(secret.Data["password"])
		} else if ignoreNotFound(err) != nil {
			return err
		}
	}
	_, err = c.client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-tunnel-tls", metav1.GetOptions{})
	c.hasTunnelCert = err == nil
	return ignoreNotFound(err)
}

// namespaceDeleted returns a condition that waits while a namespace is terminating. Objects applied to it would be lost.
func (c *cluster) namespaceDeleted(name string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		ns, err := c.client.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
		if err != nil || ns.DeletionTimestamp == nil {
			return "", ignoreNotFound(err)
		}
		// The namespace controller retries after half of the longest grace period that it has seen (163 s for the tunnel), or when the
		// namespace changes.
		patch := fmt.Appendf(nil, `{"metadata": {"annotations": {"awaited-at": "%d"}}}`, time.Now().Truncate(5*time.Second).Unix())
		_, _ = c.client.CoreV1().Namespaces().Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{}) // best effort
		return "waiting for the namespace " + name + " to be deleted", nil
	}
}

// apply creates or updates objects by server-side apply.
func (c *cluster) apply(ctx context.Context, objects ...*unstructured.Unstructured) error {
	for _, object := range objects {
		resource, err := c.resource(object)
		if err == nil {
			_, err = resource.Apply(ctx, object.GetName(), object, metav1.ApplyOptions{FieldManager: fieldManager, Force: true})
		}
		if err != nil {
			return fmt.Errorf("%s %s: %w", object.GetKind(), object.GetName(), err)
		}
	}
	return nil
}

func (c *cluster) resource(object *unstructured.Unstructured) (dynamic.ResourceInterface, error) {
	kind := object.GroupVersionKind()
	mapping, err := c.mapper.RESTMapping(kind.GroupKind(), kind.Version)
	if err != nil {
		return nil, err
	}
	if mapping.Scope.Name() == meta.RESTScopeNameNamespace {
		return c.dynamic.Resource(mapping.Resource).Namespace(object.GetNamespace()), nil
	}
	return c.dynamic.Resource(mapping.Resource), nil
}

// ignoreNotFound returns nil for a NotFound error.
func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
