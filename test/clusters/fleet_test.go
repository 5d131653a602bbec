package clusters

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// names of the clusters, in the rig's order.
var names = []string{"west", "east", "central", "north", "south"}

// nodes is the number of nodes in each of the rig's clusters. A failure of one must not affect the other.
const nodes = 2

// fleet is all clusters of the clusterset, and where the administrator sits.
type fleet struct {
	rig      rig    // "" where the clusters are others'
	dir      string // the administrator's: pki, overlays
	images   images
	manual   manual
	steps    steps
	settings map[*cluster]string // the manual's line that says which cluster this is
	clusters []*cluster
	began    time.Time
	kept     bool // they run since a test before this one, with the product

	marks map[string]int // by cluster, which of its two addresses mark has
}

// images are names under which the clusters get them.
type images struct{ product, pod, tools string }

// start gives the clusters, with the product on none of them. Those of the rig have these versions of CoreDNS in turn.
func start(t *testing.T, coreDNS ...string) *fleet {
	t.Helper()
	return startStacks(t, nil, coreDNS...)
}

// startStacks is start with other stacks than the default in the first clusters.
func startStacks(t *testing.T, stacks []stack, coreDNS ...string) *fleet {
	t.Helper()
	if reason := skipReason(); reason != "" {
		need.Missing(t, reason)
	}
	f := &fleet{manual: readManual(t, "README.md"), settings: map[*cluster]string{}, marks: map[string]int{}, began: time.Now()}
	t.Cleanup(func() {
		if t.Failed() {
			f.saveLogs(t)
		}
	})
	if os.Getenv(kubeconfigsEnv) != "" {
		f.useExisting(t)
	} else {
		f.startRig(t, stacks, coreDNS)
	}
	f.logDuration(t, "clusters started")
	return f
}

// logDuration logs how long a part of the tests took.
func (f *fleet) logDuration(t testing.TB, part string) {
	t.Logf("%s: %.1f s", part, time.Since(f.began).Seconds())
	f.began = time.Now()
}

// startRig starts the rig's clusters.
func (f *fleet) startRig(t *testing.T, stacks []stack, coreDNS []string) {
	t.Helper()
	f.rig = theRig()
	f.images = images{"rig.local/isthmus:1", "rig.local/pod:1", "rig.local/tools:1"}
	f.dir = f.rig.workDir()
	n := 2
	if text := os.Getenv(clustersEnv); text != "" {
		var err error
		n, err = strconv.Atoi(text)
		require.NoError(t, err)
		require.LessOrEqual(t, n, len(names))
	}
	for len(stacks) < n {
		stacks = append(stacks, defaultStack)
	}

	f.kept = os.Getenv(keepEnv) != "" && f.rig.run("kubectl", "1", "-n", "isthmus", "get", "secret", "isthmus-agent-tls") == nil
	if !f.kept {
		require.NoError(t, os.RemoveAll(f.dir))
		require.NoError(t, os.MkdirAll(f.dir, 0o755))
		size := min(nodes, 6/n) // memory
		if os.Getenv(oneNodeEnv) != "" {
			size = 1
		}
		f.rig.up(t, stacks, size, f.dir)
	}
	path := f.tools(t)
	for i := range n {
		kubeconfig := f.rig.mustRun(t, "kubeconfig", strconv.Itoa(i+1))
		c := newCluster(t, names[i], i+1, kubeconfig, path)
		c.stack = stacks[i]
		f.clusters = append(f.clusters, c)
	}
	if !f.kept {
		coreDNS = coreDNS[:min(n, len(coreDNS))]
		f.rig.loadCoreDNS(t, coreDNS, f.dir)
		each(t, f.clusters, func(c *cluster) error { return c.installCoreDNS(coreDNS[(c.number-1)%len(coreDNS)]) })
	}
}

// useExisting uses existing clusters instead of the rig's.
func (f *fleet) useExisting(t *testing.T) {
	t.Helper()
	list := strings.Fields(os.Getenv(imagesEnv))
	require.Len(t, list, 3, imagesEnv+": images of the product, of test/clusters/pod and with curl, that the clusters can pull")
	f.images = images{list[0], list[1], list[2]}
	f.dir = t.TempDir()
	path := f.tools(t)
	for i, kubeconfig := range filepath.SplitList(os.Getenv(kubeconfigsEnv)) {
		f.clusters = append(f.clusters, newCluster(t, names[i], 0, kubeconfig, path))
	}
	require.GreaterOrEqual(t, len(f.clusters), 2, kubeconfigsEnv)
	// The cleanup deletes these, so they must not exist before.
	for _, c := range f.clusters {
		for _, name := range []string{"isthmus", "demo"} {
			_, err := c.client.CoreV1().Namespaces().Get(t.Context(), name, metav1.GetOptions{})
			require.True(t, apierrors.IsNotFound(err), "%s has a namespace %s already: %v", c.name, name, err)
		}
	}
}

// tools puts kubectl and isthmus on the administrator's path.
func (f *fleet) tools(t testing.TB) (path string) {
	t.Helper()
	bin := filepath.Join(f.dir, "bin")
	require.NoError(t, os.MkdirAll(bin, 0o755))
	link := func(target, name string) {
		_ = os.Remove(filepath.Join(bin, name))
		require.NoError(t, os.Symlink(target, filepath.Join(bin, name)))
	}
	product, err := filepath.Abs(os.Getenv(binaryEnv))
	require.NoError(t, err)
	link(product, "isthmus")
	if _, err := exec.LookPath("kubectl"); f.rig != "" || err != nil && theRig() != "" {
		script := fmt.Sprintf("#!/bin/sh\nexec '%s' kubectl \"$@\"\n", theRig().kube())
		require.NoError(t, os.WriteFile(filepath.Join(bin, "kubectl"), []byte(script), 0o755))
	}
	return bin + string(os.PathListSeparator) + os.Getenv("PATH")
}
