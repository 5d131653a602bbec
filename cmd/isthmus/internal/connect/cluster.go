package connect

import (
	"context"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// cluster is all that is known of a Kubernetes cluster that the user has named.
type cluster struct {
	context string // in the kubeconfig
	name    string // in the clusterset
	config  *rest.Config
	client  kubernetes.Interface
	dynamic dynamic.Interface
	mapper  meta.ResettableRESTMapper

	// As the command found it:
	uid       string // of the namespace kube-system, which differs in each cluster
	version   string
	apis      []string // GROUP/VERSION
	installed bool     // by connect; perhaps not to the end
	root      []byte   // the root that its watchers trust
	expired   bool     // its certificates are out of date
	certified bool     // its tunnel has a certificate
	reached   bool     // its watchers heard from other clusters
	before    stored   // by the last run

	// As it will be:
	stored
	callers []string // the addresses from which its Pods call other clusters
	secrets []byte   // new certificates, as YAML
}

// fieldManager owns what connect writes.
const fieldManager = "isthmus-connect"

// requestTimeout limits a request to an API server.
const requestTimeout = 15 * time.Second

// open reads the kubeconfig and looks at each cluster.
func open(ctx context.Context, o Options) (*fleet, error) {
	file, err := load(o.Kubeconfig)
	if err != nil {
		return nil, err
	}
	f := &fleet{Options: o, began: time.Now()}
	for _, text := range o.Contexts {
		c, err := newCluster(file, text)
		if err != nil {
			return nil, err
		}
		f.clusters = append(f.clusters, c)
	}
	if err := f.each(f.inspect)(ctx); err != nil {
		return nil, perhapsGone(o.PKI, err)
	}
	names, uids := map[string]string{}, map[string]string{}
	for _, c := range f.clusters {
		if other := uids[c.uid]; other != "" {
			return nil, fmt.Errorf("the contexts %s and %s lead to the same cluster: leave one of them out", other, c.context)
		}
		if other := names[c.name]; other != "" {
			return nil, fmt.Errorf("the clusters of the contexts %s and %s would both be called %s: name one of them with --context NAME=%s", other, c.context, c.name, c.context)
		}
		names[c.name], uids[c.uid] = c.context, c.context
	}
	return f, nil
}

// inspect finds out what is there already.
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
	system, err := c.client.CoreV1().Namespaces().Get(ctx, metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		return err
	}
	c.uid = string(system.UID)
	if err := f.await(ctx, c, rolloutWait, c.ending(namespace)); err != nil { // disconnect was interrupted
		return err
	}
	stored, err := c.client.CoreV1().ConfigMaps(namespace).Get(ctx, valuesName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		in := namespace
		binding, err := c.client.RbacV1().ClusterRoleBindings().Get(ctx, "isthmus-watcher", metav1.GetOptions{})
		if err == nil && len(binding.Subjects) > 0 {
			in = binding.Subjects[0].Namespace // Helm may have used another one
		}
		_, err = c.client.AppsV1().Deployments(in).Get(ctx, "isthmus-watcher", metav1.GetOptions{})
		if err == nil {
			return fmt.Errorf("kustomize or Helm has installed Isthmus there: go on with that, or delete the namespace %s first", in)
		}
		return notFound(err)
	}
	if err != nil {
		return err
	}
	c.installed = true
	if err := c.restore(stored.Data); err != nil {
		return fmt.Errorf("ConfigMap %s: %w", valuesName, err)
	}
	if name, _ := c.values["cluster"].(string); name != "" {
		c.name = name
	}
	secret, err := c.client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-watcher-tls", metav1.GetOptions{})
	if err == nil {
		c.root, c.expired = secret.Data["ca.crt"], expired(secret.Data["tls.crt"])
	}
	if notFound(err) != nil {
		return err
	}
	_, err = c.client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-tunnel-tls", metav1.GetOptions{})
	c.certified = err == nil
	return notFound(err)
}

// ending waits for a namespace that is being deleted. Its objects can still be changed, and vanish then.
func (c *cluster) ending(name string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		there, err := c.client.CoreV1().Namespaces().Get(ctx, name, metav1.GetOptions{})
		if err != nil || there.DeletionTimestamp == nil {
			return "", notFound(err)
		}
		// Kubernetes looks again after half of the longest grace period that it has seen, 163 s for the tunnel, or when the
		// namespace changes.
		again := fmt.Appendf(nil, `{"metadata": {"annotations": {"awaited-at": "%d"}}}`, time.Now().Truncate(5*time.Second).Unix())
		_, _ = c.client.CoreV1().Namespaces().Patch(ctx, name, types.MergePatchType, again, metav1.PatchOptions{}) // else it only takes longer
		return "waits until the namespace " + name + " is gone", nil
	}
}

// apply creates or changes objects.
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

// notFound returns nil for an object that is not there.
func notFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
