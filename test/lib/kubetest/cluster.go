package kubetest

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	authv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// Env names the environment variable with the path of the kube binary.
const Env = "ISTHMUS_KUBE"

// Cluster is a running API server with its etcd. Its methods fail the test
// they were started for; call them from that test's goroutine.
type Cluster struct {
	t testing.TB
	*server
}

// Start returns an empty cluster that the test has to itself until it ends. See [Share] for where it comes from. Tests
// that need several clusters call it in parallel subtests or with StartAll.
func Start(t testing.TB) *Cluster {
	t.Helper()
	return StartAll(t, 1)[0]
}

// StartWith is Start with more flags for the API server.
func StartWith(t testing.TB, flags ...string) *Cluster {
	t.Helper()
	return startAll(t, 1, flags)[0]
}

// StartAll starts n clusters side by side.
func StartAll(t testing.TB, n int) []*Cluster {
	t.Helper()
	return startAll(t, n, nil)
}

func startAll(t testing.TB, n int, flags []string) []*Cluster {
	t.Helper()
	binary := need.Path(t, Env, "kube")
	clusters := make([]*Cluster, n)
	errs := make(chan error, n)
	for i := range clusters {
		c := &Cluster{t: t}
		clusters[i] = c
		t.Cleanup(func() {
			if c.server != nil {
				assert.NoError(t, shared.release(c.server))
			}
		})
		go func() {
			var err error
			c.server, err = shared.acquire(binary, flags)
			errs <- err
		}()
	}
	var failed error
	for range clusters {
		failed = errors.Join(failed, <-errs)
	}
	require.NoError(t, failed)
	return clusters
}

// StopAPI kills the API server; etcd and all data stay.
func (c *Cluster) StopAPI() {
	c.isStopped = true
	c.api.kill()
}

// StartAPI starts the API server again at the same address and waits until it
// is ready.
func (c *Cluster) StartAPI() {
	c.t.Helper()
	require.False(c.t, c.api.alive(), "API server runs already")
	require.NoError(c.t, c.startAPI())
	c.isStopped = false
}

// Admin is a configuration with every right (group system:masters).
func (c *Cluster) Admin() *rest.Config { return rest.CopyConfig(c.admin) }

// Client is an admin's client.
func (c *Cluster) Client() kubernetes.Interface { return c.client }

// User is a configuration for a user that the API server knows by a client
// certificate. RBAC alone decides what the user may do.
func (c *Cluster) User(name string, groups ...string) *rest.Config {
	c.t.Helper()
	config, err := c.config(name, groups...)
	require.NoError(c.t, err)
	return config
}

// ServiceAccount returns a configuration with the user and groups of a ServiceAccount's token. The ServiceAccount need not exist.
func (c *Cluster) ServiceAccount(namespace, name string) *rest.Config {
	c.t.Helper()
	return c.User("system:serviceaccount:"+namespace+":"+name,
		"system:serviceaccounts", "system:serviceaccounts:"+namespace, "system:authenticated")
}

// Token is a configuration with a token of an existing ServiceAccount, valid
// for an hour.
func (c *Cluster) Token(namespace, name string) *rest.Config {
	c.t.Helper()
	seconds := int64(3600)
	token, err := c.client.CoreV1().ServiceAccounts(namespace).CreateToken(c.t.Context(), name,
		&authv1.TokenRequest{Spec: authv1.TokenRequestSpec{ExpirationSeconds: &seconds}}, metav1.CreateOptions{})
	require.NoError(c.t, err)
	config := rest.AnonymousClientConfig(c.admin)
	config.BearerToken = token.Status.Token
	return config
}
