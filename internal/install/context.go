package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	cached "k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// ErrContext is wrapped by errors about an invalid kubeconfig or context name.
var ErrContext = errors.New("invalid context")

// loadKubeconfig reads the given kubeconfig, or by default those that kubectl would read.
func loadKubeconfig(kubeconfig string) (*clientcmdapi.Config, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	file, err := rules.Load()
	if err != nil {
		return nil, fmt.Errorf("kubeconfig: %w", err)
	}
	if len(file.Contexts) == 0 {
		return nil, errors.New("no kubeconfig with contexts found: set --kubeconfig or KUBECONFIG")
	}
	return file, nil
}

func newCluster(file *clientcmdapi.Config, text string) (*cluster, error) {
	c := &cluster{context: text, name: clusterName(text)}
	if name, rest, found := strings.Cut(text, "="); found && file.Contexts[text] == nil {
		c.context, c.name = rest, name
	}
	if file.Contexts[c.context] == nil {
		return nil, fmt.Errorf("no context %q in the kubeconfig: %s", c.context, suggest.Instead(c.context, slices.Sorted(maps.Keys(file.Contexts))))
	}
	if err := discovery.ValidLabel(c.name); err != nil {
		return nil, fmt.Errorf("cluster name %q %w: choose another with --context NAME=%s", c.name, err, c.context)
	}
	config, err := clientcmd.NewDefaultClientConfig(*file, &clientcmd.ConfigOverrides{CurrentContext: c.context}).ClientConfig()
	if err == nil {
		err = c.connect(config)
	}
	if err != nil {
		return nil, fmt.Errorf("context %s: %w", c.context, err)
	}
	c.stored = newStored()
	return c, nil
}

// connect creates the cluster's clients.
func (c *cluster) connect(config *rest.Config) (err error) {
	c.config, c.namespace = config, namespace
	c.config.QPS, c.config.Burst = 50, 100
	c.config.WarningHandler = rest.NoWarnings{} // warnings would interleave with the progress lines
	limited := rest.CopyConfig(c.config)
	limited.Timeout = requestTimeout
	if c.client, err = kubernetes.NewForConfig(limited); err != nil {
		return err
	}
	if c.dynamic, err = dynamic.NewForConfig(limited); err != nil {
		return err
	}
	c.mapper = restmapper.NewDeferredDiscoveryRESTMapper(cached.NewMemCacheClient(c.client.Discovery()))
	return nil
}

// notLabel matches characters that a cluster name can't contain.
var notLabel = regexp.MustCompile(`[^a-z0-9]+`)

// contextPatterns match the context names that tools generate, and capture the cluster's name.
var contextPatterns = []*regexp.Regexp{
	regexp.MustCompile(`^[^/]*/(?:api-)?([^/:]+):\d+/`),      // OpenShift: PROJECT/api-CLUSTER-DOMAIN:6443/USER
	regexp.MustCompile(`^gke_[^_]+_[^_]+_(.+)$`),             // gcloud: gke_PROJECT_ZONE_CLUSTER
	regexp.MustCompile(`^(?:.*@)?([^.@]+)\..*\.eksctl\.io$`), // eksctl: USER@CLUSTER.REGION.eksctl.io
	regexp.MustCompile(`^arn:[^:]*:eks:[^/]*/(.+)$`),         // aws
	regexp.MustCompile(`^(?:kind-|k3d-)(.+)$`),               // kind, k3d
	regexp.MustCompile(`^[^/@]+@(.+)$`),                      // kubeadm, Talos: USER@CLUSTER
	regexp.MustCompile(`^(.+)$`),                             // any other name
}

// clusterName derives a cluster's default name from its context.
func clusterName(context string) string {
	for _, form := range contextPatterns {
		if found := form.FindStringSubmatch(context); found != nil {
			return strings.Trim(notLabel.ReplaceAllString(strings.ToLower(found[1]), "-"), "-")
		}
	}
	return ""
}

// ContextOf returns the kubeconfig context whose name matches a cluster's.
func ContextOf(kubeconfig, name string) (string, error) {
	file, err := loadKubeconfig(kubeconfig)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrContext, err)
	}
	var found []string
	for context := range file.Contexts {
		if context == name {
			return context, nil
		}
		if clusterName(context) == name {
			found = append(found, context)
		}
	}
	if len(found) != 1 {
		return "", fmt.Errorf("%w: %d contexts in the kubeconfig match %s: select the cluster's context with --context", ErrContext, len(found), name)
	}
	return found[0], nil
}

// clusterOf returns the cluster of a context.
func clusterOf(kubeconfig, context string) (*cluster, error) {
	file, err := loadKubeconfig(kubeconfig)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrContext, err)
	}
	c, err := newCluster(file, context)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrContext, err)
	}
	return c, nil
}

// Drain sets or clears the drained flag that the watchers of a context's cluster read.
func Drain(ctx context.Context, kubeconfig, context string, to kube.DrainState) error {
	c, err := clusterOf(kubeconfig, context)
	if err != nil {
		return err
	}
	return addRemedy(kube.SetDrainState(ctx, c.client, namespace, to))
}

// Through port-forwards to the HTTP port of a watcher in a context's cluster, and calls f with the local address. The forward ends
// when f returns.
func Through(ctx context.Context, kubeconfig, context string, f func(address string) error) error {
	return forwardTo(ctx, kubeconfig, context, httpPort, f)
}

// ToGossip is Through for the watcher's gossip port.
func ToGossip(ctx context.Context, kubeconfig, context string, f func(address string) error) error {
	return forwardTo(ctx, kubeconfig, context, gossipPort, f)
}

func forwardTo(ctx context.Context, kubeconfig, context string, port int, f func(address string) error) error {
	c, err := clusterOf(kubeconfig, context)
	if err != nil {
		return err
	}
	var failed error // kept apart: hints about the API server don't apply to it
	err = c.forwardPort(ctx, port, func(address string) error {
		failed = f(address)
		return nil
	})
	return cmp.Or(addRemedy(err), failed)
}
