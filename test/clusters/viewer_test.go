package clusters

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// testViewer: an account in west with only the Role isthmus-viewer reads the reports, but cannot use east's export.
func testViewer(t *testing.T, admin *operator) {
	west, east := admin.clusters[0], admin.clusters[1]
	east.kubectl(t, "-n demo annotate --overwrite service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")

	team := *admin
	team.kubeconfig = west.newAccount(t, "team")
	for _, command := range []string{"status", "explain web.demo", "calls"} {
		team.runExpectingError(t, command+" --context west", "bind the Role isthmus-viewer")
	}

	west.kubectl(t, "-n isthmus create rolebinding team --role isthmus-viewer --serviceaccount demo:team")
	await(t, waitTimeout, func() error { // the API server authorizes from a cache
		if out, err := team.command(t.Context(), "status", "--context", "west").CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	require.Contains(t, team.run(t, "status --context west"), "leader: true")
	require.Contains(t, team.run(t, "explain web.demo --context west"), "served by east")
	calls := team.run(t, "calls web.demo.global --context west")
	require.Regexp(t, `Counting since \d{4}-`, calls)
	require.Regexp(t, `(?m)^web\.demo +west +east `, calls)

	testPortForwardToTunnel(t, west, team.kubeconfig)
	testUIShowsAgents(t, west, &team)
}

// newAccount creates a ServiceAccount in the namespace demo, and returns a kubeconfig with its token and the cluster's name as context.
func (c *cluster) newAccount(t *testing.T, name string) (kubeconfig string) {
	c.kubectl(t, "-n demo create serviceaccount "+name)
	token := strings.TrimSpace(c.kubectl(t, "-n demo create token "+name))
	admin, err := clientcmd.LoadFromFile(c.kubeconfig)
	require.NoError(t, err)
	require.NoError(t, clientcmd.ResolveLocalPaths(admin))

	kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:       map[string]*clientcmdapi.Cluster{c.name: admin.Clusters[admin.Contexts[admin.CurrentContext].Cluster]},
		AuthInfos:      map[string]*clientcmdapi.AuthInfo{name: {Token: token}},
		Contexts:       map[string]*clientcmdapi.Context{c.name: {Cluster: c.name, AuthInfo: name}},
		CurrentContext: c.name,
	}, kubeconfig))
	return kubeconfig
}

// testPortForwardToTunnel forwards to the port on which a tunnel Pod accepts the clients of web.demo.
func testPortForwardToTunnel(t *testing.T, west *cluster, kubeconfig string) {
	const virtualIPs = `{.items[?(@.metadata.annotations.isthmus\.dev/created-for=="demo/web")].spec.ports[0].targetPort}`
	port := strings.Fields(west.kubectl(t, "-n isthmus get services -o jsonpath='"+virtualIPs+"'"))[0]
	pods, err := west.pods(t.Context(), "isthmus", "app.kubernetes.io/name=isthmus-tunnel")
	require.NoError(t, err)
	pod := pods[0]
	west.awaitCurl(t, "http://"+net.JoinHostPort(pod.Status.PodIP, port), "Name: east")

	ctx, stop := context.WithTimeout(t.Context(), waitTimeout)
	defer stop()
	forward := exec.CommandContext(ctx, "sh", "-c", "exec kubectl -n isthmus port-forward --address 127.0.0.1 "+pod.Name+" :"+port)
	forward.Env = append(os.Environ(), "PATH="+west.path, "KUBECONFIG="+kubeconfig)
	local := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(startAndReadLine(t, forward))
	require.NotEmpty(t, local)

	body, err := getLocal("http://" + local)
	require.Error(t, err, body)
	await(t, waitTimeout, func() error {
		log, err := west.log(t.Context(), "isthmus", pod.Name, time.Time{})
		if err == nil && !strings.Contains(string(log), "as a port-forward is") {
			return fmt.Errorf("no refusal in the log:\n%s", log)
		}
		return err
	})
}

// testUIShowsAgents fetches the page, and the status from which it takes the number of agents.
func testUIShowsAgents(t *testing.T, west *cluster, team *operator) {
	agents, err := west.client.AppsV1().DaemonSets("isthmus").Get(t.Context(), "isthmus-agent", metav1.GetOptions{})
	require.NoError(t, err)
	require.Positive(t, agents.Status.NumberReady)

	ctx, stop := context.WithTimeout(t.Context(), waitTimeout)
	defer stop()
	page := startAndReadLine(t, team.command(ctx, "ui", "--context", "west", "--print"))
	html, err := getLocal(page)
	require.NoError(t, err)
	require.Contains(t, html, "app.js")

	text, err := getLocal(strings.TrimSuffix(page, "/ui/") + "/api/v1/status")
	require.NoError(t, err)
	var status struct{ DNS struct{ Agents int32 } }
	require.NoError(t, json.Unmarshal([]byte(text), &status))
	require.Equal(t, agents.Status.NumberReady, status.DNS.Agents, text)
}

// startAndReadLine starts a command that runs until its context ends, and returns its first line.
func startAndReadLine(t *testing.T, cmd *exec.Cmd) string {
	cmd.Stderr = t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it was killed

	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}

// getLocal returns the body of a page at a forwarded port.
func getLocal(url string) (string, error) {
	response, err := (&http.Client{Timeout: 20 * time.Second}).Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	return string(body), err
}
