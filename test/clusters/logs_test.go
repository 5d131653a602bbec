package clusters

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// saveLogs keeps the state of the clusters and the logs of all their Pods, before they are deleted. In the test's
// log, they would bury the failure.
func (f *fleet) saveLogs(t *testing.T) {
	parent := cmp.Or(os.Getenv(logsEnv), os.TempDir())
	require.NoError(t, os.MkdirAll(parent, 0o755))
	dir, err := os.MkdirTemp(parent, strings.ReplaceAll(t.Name(), "/", "-")+"-")
	require.NoError(t, err)
	require.NoError(t, os.Chmod(dir, 0o755)) // the tests run as root, and their reader may not
	t.Log("the state of the clusters and the logs of their Pods are in", dir)
	for _, c := range f.clusters {
		if err := c.saveLogs(filepath.Join(dir, c.name)); err != nil {
			t.Logf("the logs of %s are incomplete: %v", c.name, err)
		}
	}
}

func (c *cluster) saveLogs(dir string) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout) // the test's context has ended
	defer cancel()
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	var state strings.Builder
	for _, line := range []string{"get nodes", "get pods,services,endpointslices -A -o wide", "get events -A --sort-by=.lastTimestamp"} {
		out, err := c.shell("", "kubectl --request-timeout=20s "+line, "")
		fmt.Fprintf(&state, "kubectl %s\n%s%v\n", line, out, err)
	}
	if err := os.WriteFile(filepath.Join(dir, "state.txt"), []byte(state.String()), 0o644); err != nil {
		return err
	}
	pods, err := c.client.CoreV1().Pods("").List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for _, pod := range pods.Items {
		for _, container := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
			name := filepath.Join(dir, pod.Namespace+"_"+pod.Name+"_"+container.Name)
			files := map[string]bool{name + ".log": false}
			if container.RestartCount > 0 {
				files[name+".previous.log"] = true
			}
			for file, previous := range files {
				options := &corev1.PodLogOptions{Container: container.Name, Previous: previous, Timestamps: true}
				text, err := c.client.CoreV1().Pods(pod.Namespace).GetLogs(pod.Name, options).DoRaw(ctx)
				if err != nil {
					text = fmt.Appendln(text, err) // its node may be off
				}
				if err := os.WriteFile(file, text, 0o644); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
