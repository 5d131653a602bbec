package install

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
)

const namespace = kubeclient.Namespace

// cluster is a Kubernetes cluster selected with --context: its clients, its observed state and its desired state.
type cluster struct {
	kubeclient.Cluster

	// Observed state:
	uid           string    // of the namespace kube-system; identifies the cluster
	warmsUpUntil  time.Time // while its new load balancer may not forward yet
	installed     bool      // by connect, possibly incompletely
	foreign       *foreign  // the installation, if another tool has made it
	caPEM         []byte    // the root CAs that its watchers trust
	certPEM       []byte    // its watchers' certificate
	expired       bool      // its certificates have expired
	hasRevocation bool      // its watchers know of a revocation, in any cluster
	hasTunnelCert bool      // its tunnel has a certificate
	seesPeers     bool      // its watchers receive heartbeats from a remote cluster
	unreachable   bool      // remote clusters have failed to connect to it
	proxyPassword string    // that its Pods use
	previous      stored    // written by the previous run

	families        []corev1.IPFamily // of its Services, the primary one first; none if they are unknown
	familiesError   error             // why they are unknown
	serviceFamilies []corev1.IPFamily // of its Service isthmus-gossip; none if that does not exist

	// Desired state:
	stored
	sourceCIDRs []string       // the CIDRs from which its Pods connect to remote clusters
	podDNS      bool           // its DNS can't forward the zone
	secrets     []byte         // new certificates and the proxy's password, as YAML
	private     bool           // it is reached through relays, which `via` may not name yet
	proxy       map[string]any // from --proxy; it becomes a value together with `via`
	appointed   bool           // this command has chosen it as a relay
	nameTaken   bool           // another cluster has its name; only disconnect finds that out
	inherited   bool           // it is new, and has some restrictingKeys of its predecessor
	relayEntry  string         // how private clusters name it in `via`, if it is a relay

	gossipFamily      corev1.IPFamily // of a new Service isthmus-gossip; "": the cluster's primary one
	needsBothFamilies bool            // it relays between IPv4 and IPv6
	familyRelays      []string        // the dual-stack relays that this command has chosen for it

	madeTestNamespace   bool     // preflight has created it
	isMasqueraded       bool     // the test has found that its Pods lose their source address
	nameServerAddresses []string // IP addresses or host names of its name servers' load balancer
}

// openFleet reads the kubeconfig and inspects each cluster.
func openFleet(ctx context.Context, o Options) (*fleet, error) {
	file, err := kubeclient.LoadKubeconfig(o.Kubeconfig)
	if err != nil {
		return nil, err
	}
	f := &fleet{Options: o, start: time.Now()}
	for _, text := range o.Contexts {
		access, err := kubeclient.New(file, text)
		if err != nil {
			return nil, err
		}
		f.clusters = append(f.clusters, &cluster{Cluster: *access, stored: newStored()})
	}
	if err := f.inParallel(f.inspect)(ctx); err != nil {
		return nil, addRetireHint(o.PKI, err)
	}
	names, uids := map[string]string{}, map[string]string{}
	for _, c := range f.clusters {
		if other := uids[c.uid]; other != "" {
			return nil, fmt.Errorf("the contexts %s and %s point to the same cluster: omit one of them", other, c.Context)
		}
		if other := names[c.Name]; other != "" {
			return nil, fmt.Errorf("the clusters of the contexts %s and %s would both be named %s: rename one with --context NAME=%s", other, c.Context, c.Name, c.Context)
		}
		names[c.Name], uids[c.uid] = c.Context, c.Context
	}
	return f, nil
}

func (f *fleet) inspect(ctx context.Context, c *cluster) error {
	version, err := c.Client.Discovery().ServerVersion()
	if err != nil {
		return err
	}
	c.Version = version.GitVersion
	groups, err := c.Client.Discovery().ServerGroups()
	if err != nil {
		return err
	}
	c.APIs = metav1.ExtractGroupVersions(groups)
	nodes, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	c.Nodes = nodes.Items
	system, err := c.Client.CoreV1().Namespaces().Get(ctx, metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		return err
	}
	c.uid = string(system.UID)
	if err := f.progress(c).Await(ctx, kubeclient.RolloutTimeout, c.NamespaceDeleted(namespace)); err != nil { // disconnect was interrupted
		return err
	}
	stored, err := c.Client.CoreV1().ConfigMaps(namespace).Get(ctx, stateConfigMap, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return c.inspectForeign(ctx)
	}
	if err != nil {
		return err
	}
	c.installed = true
	if err := c.restore(stored.Data); err != nil {
		return fmt.Errorf("ConfigMap %s: %w", stateConfigMap, err)
	}
	c.Name = cmp.Or(values.Cluster.Get(c.values), c.Name)
	secret, err := c.Client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-watcher-tls", metav1.GetOptions{})
	if err == nil {
		c.caPEM = secret.Data["ca.crt"]
		c.certPEM = secret.Data["tls.crt"]
		c.expired = certExpired(c.certPEM)
	}
	if kubeclient.IgnoreNotFound(err) != nil {
		return err
	}
	if name := c.passwordSecret(); name != "" {
		if secret, err = c.Client.CoreV1().Secrets(namespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
			c.proxyPassword = string(secret.Data["password"])
		} else if kubeclient.IgnoreNotFound(err) != nil {
			return err
		}
	}
	_, err = c.Client.CoreV1().Secrets(namespace).Get(ctx, "isthmus-tunnel-tls", metav1.GetOptions{})
	c.hasTunnelCert = err == nil
	return kubeclient.IgnoreNotFound(err)
}

// hasIsthmus reports whether any tool has installed Isthmus.
func (c *cluster) hasIsthmus() bool { return c.installed || c.foreign != nil }

// ownNamespace returns the namespace in which Isthmus is installed, or would be.
func (c *cluster) ownNamespace() string {
	if c.foreign != nil {
		return c.foreign.namespace
	}
	return namespace
}

// progress returns where lines about a cluster go.
func (f *fleet) progress(c *cluster) kubeclient.Progress {
	return func(line string) {
		f.mu.Lock()
		defer f.mu.Unlock()
		fmt.Fprintf(f.Out, "%4.0fs  %s: %s\n", time.Since(f.start).Seconds(), c.Name, line)
	}
}

func (f *fleet) report(c *cluster, format string, args ...any) { f.progress(c).Report(format, args...) }

type clusterError struct {
	cluster *cluster
	err     error
}

// Error names the cluster in each line, because the errors of several clusters are printed together.
func (e *clusterError) Error() string {
	prefix := e.cluster.Name + ": "
	return prefix + strings.ReplaceAll(e.err.Error(), "\n", "\n"+prefix)
}

func (e *clusterError) Unwrap() error { return e.err }

func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// inTurn returns a step that runs do for one cluster after the other.
func (f *fleet) inTurn(do func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, c := range f.clusters {
			if err := do(ctx, c); err != nil {
				return &clusterError{c, kubeclient.AddRemedy(err)}
			}
		}
		return nil
	}
}

// inParallel returns a step that runs do for all clusters concurrently. If do changes a cluster's state, it must not read another's.
func (f *fleet) inParallel(do func(context.Context, *cluster) error) func(context.Context) error {
	return func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		for _, c := range f.clusters {
			g.Go(func() error {
				if err := do(ctx, c); err != nil {
					return &clusterError{c, kubeclient.AddRemedy(err)}
				}
				return nil
			})
		}
		return g.Wait()
	}
}

// clone returns a copy whose values can be changed.
func (c *cluster) clone() *cluster {
	other := *c
	other.values = runtime.DeepCopyJSON(c.values)
	return &other
}
