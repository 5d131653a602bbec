//go:build integration

package deploy_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
)

// TestReadmeWithHelm4 follows README.md, where Helm adopts a Service that kubectl has created. An upgrade must be able to change it.
func TestReadmeWithHelm4(t *testing.T) {
	t.Parallel()
	helm := tool(t, "helm4")
	w := newWorkstation(t)
	w.env = append(w.env, "KUBECONFIG="+newKubectl(t, kubetest.Start(t)).kubeconfig)

	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	flag := regexp.MustCompile("With Helm 4, add `([^`]+)`").FindSubmatch(readme)
	require.NotNil(t, flag)
	install := strings.Join(documented(t, "README.md", "kubectl -n isthmus set selector|helm install"), "\n")

	steps := installCommands(t) // 2 and 3 wait for a load balancer
	w.do(documented(t, "README.md", "isthmus pki (?:init|issue)")...)
	w.do(steps[0], steps[3], steps[4], strings.Replace(install, "helm install", helm+" install "+string(flag[1]), 1))

	w.do(helm + " upgrade isthmus . -n isthmus --reuse-values --set 'via={hub=hub.example.net:443}'")
	require.Equal(t, "ClusterIP", w.do("kubectl -n isthmus get service isthmus-gossip -o jsonpath={.spec.type}"))
}
