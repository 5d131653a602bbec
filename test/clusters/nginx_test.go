package clusters

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// onlyPod is a Deployment of one Pod, with a Service for each path. The Pod serves while it terminates, which takes until
// it is deleted by force. It is ready only once the test has opened its readiness gate.
const onlyPod = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: solo, namespace: shop}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: solo}}
  template:
    metadata: {labels: {app: solo}}
    spec:
      terminationGracePeriodSeconds: 600
      readinessGates: [{conditionType: example.com/started}]
      containers:
        - name: echo
          image: POD_IMAGE
          env: [{name: CLUSTER, value: CLUSTER_NAME}]
          lifecycle: {preStop: {sleep: {seconds: 600}}}
---
apiVersion: v1
kind: Service
metadata: {name: solo-CLUSTER_NAME, namespace: shop, annotations: {isthmus.dev/export: "true"}}
spec: {selector: {app: solo}, ports: [{name: http, port: 80, targetPort: 8080}]}
`

const onlyPodBalancer = `
apiVersion: v1
kind: Service
metadata: {name: solo-balanced, namespace: shop, annotations: {isthmus.dev/export: "true", isthmus.dev/gateway: loadBalancer}}
spec: {type: LoadBalancer, selector: {app: solo}, ports: [{name: http, port: 80, targetPort: 8080}]}
`

// nginxPod has this machine's nginx, whose path is the argument.
const nginxPod = `
apiVersion: v1
kind: Pod
metadata: {name: nginx, namespace: shop, labels: {app: nginx}}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 65534}
  containers:
    - name: nginx
      image: TOOLS_IMAGE
      command: [sleep, 1d]
      volumeMounts: [{name: nginx, mountPath: /nginx}, {name: lib, mountPath: /lib}, {name: lib64, mountPath: /lib64}]
  volumes: [{name: nginx, hostPath: {path: %s}}, {name: lib, hostPath: {path: /lib}}, {name: lib64, hostPath: {path: /lib64}}]
`

// upstreams are the names that nginx in west resolves once, when it starts.
var upstreams = []struct{ path, name, cluster string }{
	{"control", "solo-west.shop.svc.cluster.local", "west"},
	{"local", "solo-west.shop.global", "west"},
	{"balancer", "solo-balanced.shop.global", "east"},
	{"tunnel", "solo-east.shop.global", "east"},
}

// testOnlyPodIsReplaced starts nginx in each phase of a Recreate rollout of its upstreams. All of them work afterwards.
func (s shop) testOnlyPodIsReplaced(t *testing.T) {
	const whileTerminating, whileGone, whileStarting = 8001, 8002, 8003 // the port of each nginx
	s.west.apply(t, s.renderManifest(s.west, fmt.Sprintf(nginxPod, need.Program(t, "nginx"))))
	s.east.apply(t, onlyPodBalancer)
	inBoth := func(line string) {
		for _, c := range s.clusters {
			c.kubectl(t, "-n shop "+line)
		}
	}
	defer func() { // the later tests expect a clean status
		s.drainService(t, s.east, "shop", "solo-east")
		inBoth("delete --ignore-not-found service/solo-west service/solo-east service/solo-balanced deployment/solo pod/nginx")
		inBoth("delete pods -l app=solo --force --grace-period=0")
	}()
	for _, c := range s.clusters {
		c.apply(t, s.renderManifest(c, onlyPod))
		c.openReadinessGate(t)
	}
	for _, u := range upstreams {
		s.west.awaitCurl(t, "http://"+u.name+".", "Name: "+u.cluster)
	}

	inBoth("scale deployment solo --replicas=0")
	s.awaitNoReadyUpstream(t, "ready=0/0")
	s.startNginx(t, whileTerminating)
	for _, u := range upstreams[:3] { // kube-proxy uses a terminating Pod, but the tunnel does not
		s.awaitThroughNginx(t, whileTerminating, u.path, u.cluster)
	}
	s.awaitReport(t, "status --context west", `no cluster can serve .*shop/solo-east`)

	inBoth("delete pods -l app=solo --force --grace-period=0")
	for _, c := range s.clusters {
		c.awaitNone(t, "-n shop get pods -l app=solo")
	}
	s.startNginx(t, whileGone)

	inBoth("scale deployment solo --replicas=1")
	s.awaitNoReadyUpstream(t, "ready=0/1")
	s.startNginx(t, whileStarting)

	for _, c := range s.clusters {
		c.openReadinessGate(t)
	}
	for _, port := range []int{whileTerminating, whileGone, whileStarting} {
		for _, u := range upstreams {
			s.awaitThroughNginx(t, port, u.path, u.cluster)
		}
	}
}

func (c *cluster) openReadinessGate(t *testing.T) {
	const patch = `kubectl -n shop patch "$(kubectl -n shop get pods -l app=solo -o name)" --subresource=status ` +
		`-p '{"status": {"conditions": [{"type": "example.com/started", "status": "True"}]}}'`
	awaitOutput(t, "patched", func() (string, error) { return c.shell("", patch, "") })
}

// awaitNoReadyUpstream waits until the agents have the endpoints of all global names as given.
func (s shop) awaitNoReadyUpstream(t *testing.T, endpoints string) {
	for _, u := range upstreams[1:] {
		awaitOutput(t, "out weight=0 "+endpoints, func() (string, error) { return s.west.exec("dig +short TXT _why." + u.name) })
	}
}

func (s shop) inNginxPod(script string) (string, error) {
	return s.west.shell("", `kubectl -n shop exec nginx -- sh -ec "$(cat)"`, script+"\n")
}

// startNginx tries only once.
func (s shop) startNginx(t *testing.T, port int) {
	var config strings.Builder
	fmt.Fprintf(&config, "pid /tmp/%d.pid; events {} http { access_log off;", port)
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		fmt.Fprintf(&config, " %s_temp_path /tmp;", kind)
	}
	fmt.Fprintf(&config, " server { listen %d;", port)
	for _, u := range upstreams {
		fmt.Fprintf(&config, " location /%s { proxy_pass http://%s; }", u.path, u.name)
	}
	config.WriteString(" } }")

	_, err := s.inNginxPod(fmt.Sprintf(
		"echo '%s' >/tmp/nginx.conf; /nginx -e /tmp/error.log -c /tmp/nginx.conf </dev/null >/dev/null 2>&1 || { cat /tmp/error.log >&2; false; }",
		config.String()))
	require.NoError(t, err)
}

func (s shop) awaitThroughNginx(t *testing.T, port int, path, cluster string) {
	awaitOutput(t, "Name: "+cluster, func() (string, error) {
		return s.inNginxPod(fmt.Sprintf("curl -sS -m 2 http://127.0.0.1:%d/%s", port, path))
	})
}
