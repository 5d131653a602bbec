package clusters

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/child"
)

// Environment variables that configure the tests.
const (
	rigEnv         = "ISTHMUS_RIG"         // the directory where `make rig` built the rig, and in which it runs
	binaryEnv      = "ISTHMUS_BIN"         // bin/isthmus
	corednsEnv     = "ISTHMUS_COREDNS"     // the directory where `make coredns` built CoreDNS binaries, each named by its version
	traefikEnv     = "ISTHMUS_TRAEFIK"     // the binary that `make traefik` installs
	oldestEnv      = "ISTHMUS_OLDEST_KUBE" // the version that `make oldest-kube` installs
	kubeconfigsEnv = "ISTHMUS_KUBECONFIGS" // of clusters to use instead of the rig's, separated by colons
	imagesEnv      = "ISTHMUS_IMAGES"      // and what they can pull: of the product, of ./pod, and one with curl and sh, by spaces
	faultsEnv      = "ISTHMUS_FAULTS"      // faults at full length
	clustersEnv    = "ISTHMUS_CLUSTERS"    // how many; 2
	oneNodeEnv     = "ISTHMUS_ONE_NODE"    // each of the rig's clusters has only one node
	logsEnv        = "ISTHMUS_LOGS"        // the directory for the logs of failed tests; by default the temporary one
	keepEnv        = "ISTHMUS_RIG_KEEP"    // to work on the tests: use the clusters that run, and leave them
)

// skipReason is why there can be no clusters here, or "".
func skipReason() string {
	if os.Getenv(binaryEnv) == "" {
		return binaryEnv + " names no isthmus: `make e2e` builds it and sets the variable"
	}
	if os.Getenv(kubeconfigsEnv) != "" {
		return ""
	}
	if os.Getenv(rigEnv) == "" {
		return rigEnv + " names no rig: `make rig` builds it, `make e2e` sets the variable"
	}
	if os.Getuid() != 0 {
		return "only root can make the nodes' namespaces"
	}
	for _, file := range []string{theRig().binary(), theRig().kube(), os.Getenv(corednsEnv)} {
		if _, err := os.Stat(file); err != nil {
			return fmt.Sprintf("`make rig coredns` has not built all: %v", err)
		}
	}
	return ""
}

// rig runs the binary of test/tools/rig. Its value is the rig's working directory.
type rig string

func theRig() rig { return rig(os.Getenv(rigEnv)) }

func (r rig) binary() string { return filepath.Join(string(r), "build", "rig") }

func (r rig) kube() string { return filepath.Join(string(r), "build", "kube") }

// workDir returns the working directory of the cluster administrator.
func (r rig) workDir() string { return filepath.Join(string(r), "e2e") }

func (r rig) output(args ...string) (string, error) {
	cmd := exec.Command(r.binary(), args...)
	cmd.Env = append(os.Environ(), "RIG_DIR="+string(r))
	cmd.SysProcAttr = child.DieWithParent() // or it went on to start what "down" has ended
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("rig %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return strings.TrimSpace(string(out)), nil
}

func (r rig) run(args ...string) error {
	_, err := r.output(args...)
	return err
}

// mustRun is run in a test.
func (r rig) mustRun(t testing.TB, args ...string) string {
	t.Helper()
	out, err := r.output(args...)
	require.NoError(t, err)
	return out
}

// address adds one to the first node of a cluster, outside the range that the
// rig gives out, so that a gateway of this address can be reached.
func (r rig) address(t testing.TB, c *cluster, address string) {
	t.Helper()
	netns := r.mustRun(t, "netns", strconv.Itoa(c.number), "1")
	out, err := exec.Command("ip", "-n", netns, "addr", "replace", address+"/32", "dev", "eth0").CombinedOutput()
	require.NoError(t, err, string(out))
}

// up starts a cluster for each stack and brings them our images. Low ports are closed to
// ordinary users, as container runtimes before containerd 2 had it: the
// agents must open theirs themselves.
func (r rig) up(t testing.TB, stacks []stack, nodes int, dir string) {
	t.Helper()
	args := []string{"up", "-clusters", strconv.Itoa(len(stacks)), "-nodes", strconv.Itoa(nodes), "-low-ports=false"}
	for i, s := range stacks {
		args = append(args, "-stack", fmt.Sprintf("%d=%s", i+1, s))
	}
	r.mustRun(t, args...)

	program := filepath.Join(dir, "pod")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", program, "./pod")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := build.CombinedOutput()
	require.NoError(t, err, string(out))
	archives := []string{"load"}
	for _, image := range []struct{ name, user, file string }{
		{"rig.local/isthmus:1", "65532", os.Getenv(binaryEnv) + ":/isthmus"},
		{"rig.local/pod:1", "65532", program + ":/pod"},
	} {
		archive := filepath.Join(dir, strings.NewReplacer("/", "-", ":", "-").Replace(image.name)+".tar")
		r.mustRun(t, "image", "-user", image.user, image.name, archive, image.file)
		archives = append(archives, archive)
	}
	r.mustRun(t, archives...)
}
