//go:build linux

package rollout

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const (
	sharedNetwork = "network: vpc\n"
	allStrictOff  = "security: {requireTunnel: false, isolateNamespaces: false, checkLocalClients: false, closeDenied: false, " +
		"restrictReports: false, restrictWatcherReports: false}\n"

	listedHost, unlistedHost = "10.1.3.1", "10.1.3.2" // outside west
)

// The servers of east say by which path they were reached.
const byTunnel, byGateway, byPod = "ClusterIP", "gateway", "Pod"

// TestUpgradeToSafeDefaults has each set-up that the safe defaults change, and follows the changelog's steps for it. Its clients lose no
// request, and the others are refused afterwards.
func TestUpgradeToSafeDefaults(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	current := cluster.Binary(t)
	west, east := start(t, cluster.Previous(t).Binary(), sharedNetwork)
	west.kube.ApplyYAML(`{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.1.2.0/24, podCIDRs: [10.1.2.0/24]}}`)
	west.addPod("api", allowedPod)
	west.addPod("web", forbiddenPod)
	ip(t, "addr add %s dev lo", listedHost)
	ip(t, "addr add %s dev lo", unlistedHost)

	const exported = `isthmus.dev/export: "true"`
	const restricted = exported + `, isthmus.dev/clients: west/shop/api`
	east.addService("balanced", exported, withBalancer)
	east.addService("guarded", restricted, withBalancer)
	east.addService("plain", restricted, withBalancer)
	east.addService("flat", restricted, onNetwork)
	east.addService("flat-db", restricted, withoutClusterIP)
	east.addService("mesh", `service.cilium.io/global: "true"`, withOtherPort)
	east.addService("mesh-only", `service.cilium.io/global: "true"`, withOtherPort)

	l := &load{west: west, clients: map[string]string{
		"balanced": allowedPod, "guarded": allowedPod, "plain": allowedPod, "flat": allowedPod, "flat-db": allowedPod, "mesh": listedHost,
	}}
	l.awaitPaths(map[string]string{
		"balanced": byGateway, "guarded": byGateway, "plain": byGateway, "flat": byPod, "flat-db": byPod, "mesh": byTunnel,
	})
	refusedLater := map[string]string{"guarded": forbiddenPod, "flat": forbiddenPod, "flat-db": forbiddenPod, "mesh": unlistedHost}
	for name, from := range refusedLater {
		require.NotEmpty(t, west.request(t, 0, from, name), "the previous release serves %s to %s", name, from)
	}
	stop := l.start()

	// The steps before the upgrade. The clients' cluster comes first.
	east.annotate("plain", "isthmus.dev/gateway", "loadBalancer")
	east.annotate("mesh", "isthmus.dev/export", "true")
	const listed = sharedNetwork + "tunnel: {nodeCIDRs: [" + listedHost + "/32]}\n"
	l.roll(west, current, listed+allStrictOff, trust.Roles()...)
	l.roll(east, current, sharedNetwork+allStrictOff, trust.Roles()...)
	l.awaitPaths(map[string]string{"balanced": byGateway, "guarded": byTunnel, "plain": byGateway, "flat": byTunnel})

	// The strict settings follow, first in the exporting cluster.
	l.roll(east, current, sharedNetwork, trust.Watcher)
	l.awaitPaths(map[string]string{"balanced": byTunnel, "plain": byGateway})
	l.roll(west, current, listed, trust.Watcher)

	wait.For(t, func(try wait.Try) {
		for name, from := range refusedLater {
			require.Empty(try, west.request(try, 0, from, name), "%s from %s", name, from)
		}
		require.Equal(try, "NXDOMAIN", west.resolve(try, 0, "mesh-only"))
	})
	stop()
}

// serviceForm is how remote clients can reach a Service besides the tunnel.
type serviceForm int

const (
	withOtherPort serviceForm = iota // not at all: its Pod listens on another port, so clients can't connect directly
	withBalancer                     // the same, with a load balancer
	onNetwork
	withoutClusterIP
)

const formYAML = `apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop, annotations: {%[2]s}}
spec: {type: %[3]s, clusterIP: %[4]s, selector: {app: %[1]s}, ports: [{name: tcp, port: 9000, targetPort: %[6]d}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: %[1]s
  namespace: shop
  labels: {kubernetes.io/service-name: %[1]s, endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}
addressType: IPv4
ports: [{name: tcp, port: %[6]d}]
endpoints: [{addresses: [%[5]s], targetRef: {kind: Pod, namespace: shop, name: %[1]s}}]
`

// addService creates a Service, and starts a server at each of its addresses.
func (s *site) addService(name, annotations string, form serviceForm) {
	s.services++
	clusterIP := fmt.Sprintf("10.96.0.%d", 50*s.number+s.services)
	podIP, balancerIP := fmt.Sprintf("10.%d.1.%d", s.number, s.services), fmt.Sprintf("10.%d.4.%d", s.number, s.services)
	s.serve(clusterIP, byTunnel)
	s.serve(podIP, byPod)
	s.serve(balancerIP, byGateway)

	kind, targetPort := "ClusterIP", 9000
	switch form {
	case withBalancer:
		kind, targetPort = "LoadBalancer", 9001
	case withOtherPort:
		targetPort = 9001
	case withoutClusterIP:
		clusterIP = "None"
	case onNetwork:
	}
	s.kube.ApplyYAML(fmt.Sprintf(formYAML, name, annotations, kind, clusterIP, podIP, targetPort))
	if form == withBalancer {
		s.patchService(name, fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q}]}}}`, balancerIP), "status")
	}
}

func (s *site) annotate(service, key, value string) {
	s.patchService(service, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, key, value))
}

func (s *site) patchService(name, patch string, subresources ...string) {
	services := s.kube.Client().CoreV1().Services("shop")
	_, err := services.Patch(s.t.Context(), name, types.MergePatchType, []byte(patch), metav1.PatchOptions{}, subresources...)
	require.NoError(s.t, err)
}

// serve sends a text to each client of port 9000.
func (s *site) serve(addr, text string) {
	ip(s.t, "addr add %s dev lo", addr)
	listener, err := net.Listen("tcp", addr+":9000")
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, text) // a health check does not read it
			_ = conn.Close()
		}
	}()
}

// request resolves a name and connects to it, through one replica of the agent and the tunnel. It returns the reply, or "".
func (s *site) request(try wait.Try, replica int, from, name string) string {
	host, port := s.resolve(try, replica, name), 9000
	addr := net.ParseIP(host).To4()
	if addr == nil {
		return ""
	}
	if isVirtualIP := addr[1] == 96; isVirtualIP {
		port = s.targetPorts(try, host)["TCP"]
		host = s.addr(trust.Tunnel, replica)
	}

	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := d.Dial("tcp", net.JoinHostPort(host, fmt.Sprint(port)))
	if err != nil {
		return ""
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(15 * time.Second))
	reply, _ := io.ReadAll(conn) // a refusal is a reset
	return string(reply)
}

// load has clients in west that use east's services all the time.
type load struct {
	west    *site
	clients map[string]string // the address of each service's client

	mu      sync.Mutex // held for a round of requests
	replica int        // of the agent and the tunnel, to which kube-proxy sends them
}

// start sends requests until stop is called, and fails the test for each that is lost.
func (l *load) start() (stop func()) {
	t := l.west.t
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for rounds := 0; ; rounds++ {
			select {
			case <-done:
				t.Logf("%d requests", rounds*len(l.clients))
				return
			case <-time.After(50 * time.Millisecond):
				l.sendRound()
			}
		}
	})

	stop = sync.OnceFunc(func() {
		close(done)
		running.Wait()
	})
	t.Cleanup(stop)
	return stop
}

func (l *load) sendRound() {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.west.t
	for name, from := range l.clients {
		assert.NotEmpty(t, l.west.request(t, l.replica, from, name), "%s at %s", name, time.Now().Format(time.StampMilli))
	}
}

// roll replaces a cluster's processes one by one, as a Deployment does. Meanwhile the clients use the other replica.
func (l *load) roll(s *site, binary, settings string, roles ...trust.Role) {
	s.configure(settings)
	for _, role := range roles {
		for i := range replicas {
			l.mu.Lock()
			l.replica = 1 - i
			l.mu.Unlock()

			s.run(role, i, binary)
			s.awaitReady(role, i)
			l.awaitBothReplicas()
		}
	}
}

// awaitReady waits for the readiness probe of a watcher or a tunnel.
func (s *site) awaitReady(role trust.Role, i int) {
	if role == trust.Agent {
		return
	}
	wait.For(s.t, func(try wait.Try) {
		response, err := http.Get("http://" + s.addr(role, i) + ":8080/readyz")
		require.NoError(try, err)
		_ = response.Body.Close()
		require.Equal(try, http.StatusOK, response.StatusCode)
	}, "%s is not ready", s.pod(role, i))
}

// awaitBothReplicas waits until all clients are served through each replica, as a new agent must before it gets queries.
func (l *load) awaitBothReplicas() {
	l.west.t.Helper()
	wait.For(l.west.t, func(try wait.Try) {
		for name, from := range l.clients {
			for i := range replicas {
				require.NotEmpty(try, l.west.request(try, i, from, name), name)
			}
		}
	})
}

// awaitPaths waits until each service is reached by a path, through both replicas.
func (l *load) awaitPaths(want map[string]string) {
	l.west.t.Helper()
	wait.For(l.west.t, func(try wait.Try) {
		for name, path := range want {
			for i := range replicas {
				require.Equal(try, path, l.west.request(try, i, l.clients[name], name), name)
			}
		}
	})
}
