package clusters

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// testGatewayAPI: with a real implementation of the Gateway API, a Pod in the first cluster reaches a ClusterIP Service
// of the second one by its names. The client sets no Host header.
func testGatewayAPI(t *testing.T, f *fleet) {
	here, there := f.clusters[0], f.clusters[1]
	f.traefik(t, there)
	there.apply(t, routed)
	// No other gateway has passed the request on.
	theirs := "Name: " + there.name + "\nGateway: \"\"\n"
	here.awaitCurl(t, "http://routed.demo.global", theirs)
	here.awaitCurl(t, "http://"+there.name+".routed.demo.global", theirs)
	t.Run("Exposed", func(t *testing.T) { testExposedAtGateway(t, f) })
	t.Run("TLS", func(t *testing.T) { testTLS(t, f) })
}

// testExposedAtGateway checks that Isthmus creates the route for a Service without one, with all names that clients use.
func testExposedAtGateway(t *testing.T, f *fleet) {
	here, there := f.clusters[0], f.clusters[1]
	require.NoError(t, f.runSteps(there, "kubectl apply -f components/expose/rbac.yaml"))
	f.configure(t, there, "expose: {gateway: traefik/edge}")
	there.apply(t, exposed)
	theirs := "Name: " + there.name + "\nGateway: \"\"\n"
	for _, name := range []string{"exposed.demo.global", there.name + ".exposed.demo.global", "welcome.shop.global"} {
		here.awaitCurl(t, "http://"+name, theirs)
	}
	require.Contains(t, there.kubectl(t, "-n demo get httproutes"), "exposed-isthmus")
	f.configure(t, there, "")
	await(t, 2*time.Minute+waitTimeout, func() error { // a gateway outlives its use, for clients that ignore the TTL
		if out := there.kubectl(t, "-n demo get httproutes"); strings.Contains(out, "exposed-isthmus") {
			return errors.New("the route is still there")
		}
		return nil
	})
	there.kubectl(t, "-n demo delete service exposed")
	require.NoError(t, f.runSteps(there, "kubectl delete -f components/expose/rbac.yaml"))
}

const exposed = `
apiVersion: v1
kind: Service
metadata:
  name: exposed
  namespace: demo
  annotations: {isthmus.dev/export: "true", isthmus.dev/aliases: welcome.shop.global}
spec:
  selector: {app: echo-everywhere}
  ports: [{port: 80, targetPort: 8080}]
`

// testTLS types the commands of the page on encryption in the second cluster, and its curl in a Pod of the first one.
func testTLS(t *testing.T, f *fleet) {
	here, there := f.clusters[0], f.clusters[1]
	lines := readManual(t, "../docs/security.md").commands(t, "## Example: TLS at a Gateway")
	serve, curl := lines[:len(lines)-1], lines[len(lines)-1]
	echo := f.manual.commands(t, "### Verify the installation")[0]
	t.Cleanup(func() { there.kubectl(t, "-n demo delete secret demo-global --ignore-not-found") }) // "create" can't be repeated
	require.NoError(t, f.runSteps(there, append([]string{echo}, serve...)...))
	require.NoError(t, f.runSteps(here, `kubectl -n demo exec client -- sh -c "echo '$(cat demo.crt)' >/tmp/demo.crt"`))
	here.awaitCurl(t, replace(t, curl, "curl ", "", "demo.crt", "/tmp/demo.crt"), "Name: "+there.name)
}

const routed = `
apiVersion: v1
kind: Service
metadata: {name: routed, namespace: demo, annotations: {isthmus.dev/export: "true"}}
spec:
  selector: {app: echo-everywhere}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: routed, namespace: demo}
spec:
  parentRefs: [{name: edge, namespace: traefik}]
  hostnames: [routed.demo.global, "*.routed.demo.global"]
  rules: [{backendRefs: [{name: routed, port: 80}]}]
`

// traefik installs the Gateway API in a cluster of the rig, with Traefik and its Gateway traefik/edge. The test is
// skipped if there is no Traefik.
func (f *fleet) traefik(t *testing.T, c *cluster) {
	t.Helper()
	if f.rig == "" {
		t.Skip("other clusters are not ours to install a Gateway in")
	}
	program := need.Path(t, traefikEnv, "traefik")
	module := `$(go mod download -json sigs.k8s.io/gateway-api | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')`
	c.kubectl(t, `apply --server-side -f "`+module+`/config/crd/standard"`)
	c.kubectl(t, "wait --for=condition=Established crd --all")
	c.apply(t, replace(t, f.renderManifest(c, traefik), "TRAEFIK", program))
	c.awaitRollout(t, "traefik", "deployment/traefik")
	c.kubectl(t, "-n traefik wait --for=condition=Programmed gateway/edge --timeout="+waitTimeout.String())
}

// Listeners can use only the ports of Traefik's entry points. As in its chart, HTTP is on 8000, and clients reach it
// at 80. The rig's nodes see the host's files, so the 250 MB binary need not be in an image.
const traefik = `
apiVersion: v1
kind: Namespace
metadata: {name: traefik}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
  - {apiGroups: [""], resources: [namespaces, services, secrets, configmaps], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: ["*"], verbs: [get, list, watch, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: traefik}
spec:
  selector: {matchLabels: {app: traefik}}
  template:
    metadata: {labels: {app: traefik}}
    spec:
      serviceAccountName: traefik
      containers:
        - name: traefik
          image: TOOLS_IMAGE
          command:
            - /traefik
            - --entrypoints.web.address=:8000
            - --entrypoints.websecure.address=:443
            - --global.checknewversion=false
            - --ping
            - --providers.kubernetesgateway
            - --providers.kubernetesgateway.statusaddress.service.namespace=traefik
            - --providers.kubernetesgateway.statusaddress.service.name=traefik
          ports: [{name: web, containerPort: 8000}]
          resources: {requests: {cpu: 100m}} # otherwise it stalls for seconds while other Pods start
          readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: program, mountPath: /traefik, readOnly: true}]
      volumes: [{name: program, hostPath: {path: TRAEFIK, type: File}}]
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: traefik}
spec:
  type: LoadBalancer
  selector: {app: traefik}
  ports: [{name: web, port: 80, targetPort: web}, {name: websecure, port: 443}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: traefik}
spec:
  gatewayClassName: traefik
  listeners:
    - {name: web, port: 8000, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
`
