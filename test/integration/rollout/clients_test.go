//go:build linux

package rollout

import (
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// The addresses of two Pods in west.
const allowedPod, forbiddenPod = "10.1.2.1", "10.1.2.2"

// checkNarrowRules replaces each role on each side by the released binary, and back. A rule for one service account then admits
// that account or no client, but never another one.
func checkNarrowRules(t *testing.T, west, east *site, released, current string) {
	west.addPod("api", allowedPod)
	west.addPod("web", forbiddenPod)
	rules := map[string]string{"narrow": `"west/shop/api"`, "mixed": `"north, */shop/api"`}
	ports := map[string]int{}
	awaitAdmitted := func() {
		wait.For(t, func(try wait.Try) {
			for name := range rules {
				ports[name] = west.targetPorts(try, west.resolve(try, 0, name))["TCP"]
				for i := range replicas {
					require.True(try, west.admits(allowedPod, i, ports[name]), name)
				}
			}
		})
	}
	for name, clients := range rules {
		east.export(name, clients, false)
	}
	for _, step := range []struct {
		site *site
		role trust.Role
	}{{east, trust.Tunnel}, {west, trust.Tunnel}, {east, trust.Watcher}, {west, trust.Watcher}} {
		awaitAdmitted()
		for _, binary := range []string{released, current} {
			for i := range replicas {
				step.site.run(step.role, i, binary)
			}
			when := fmt.Sprintf("with the %s of %s as %s", step.role, step.site.name, binary)
			west.reaches(east, when)
			for name := range rules {
				for i := range replicas {
					require.False(t, west.admits(forbiddenPod, i, ports[name]), "%s, %s", name, when)
				}
			}
		}
	}
}

const podYAML = `{apiVersion: v1, kind: ServiceAccount, metadata: {namespace: shop, name: %[1]s}}
---
apiVersion: v1
kind: Pod
metadata: {namespace: shop, name: %[1]s}
spec: {nodeName: n1, serviceAccountName: %[1]s, containers: [{name: app, image: app}]}
`

// addPod creates a running Pod whose service account has its name.
func (s *site) addPod(name, addr string) {
	ip(s.t, "addr add %s dev lo", addr)
	s.kube.ApplyYAML(fmt.Sprintf(podYAML, name))
	status := fmt.Appendf(nil, `{"status": {"phase": "Running", "podIP": %[1]q, "podIPs": [{"ip": %[1]q}]}}`, addr)
	_, err := s.kube.Client().CoreV1().Pods("shop").Patch(s.t.Context(), name, types.MergePatchType, status, metav1.PatchOptions{}, "status")
	require.NoError(s.t, err)
}

// admits reports whether a client gets a reply through a tunnel Pod.
func (s *site) admits(from string, tunnel, port int) bool {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := d.Dial("tcp", net.JoinHostPort(s.addr(trust.Tunnel, tunnel), fmt.Sprint(port)))
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(15 * time.Second))
	_, _ = io.WriteString(conn, "ping") // the read meets the same error
	_ = conn.(*net.TCPConn).CloseWrite()
	reply, _ := io.ReadAll(conn)
	return len(reply) > 0
}
