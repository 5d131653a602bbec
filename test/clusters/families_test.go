package clusters

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// mixedFleet is three clusters with different IP families. West has IPv4, east both, and central IPv6.
type mixedFleet struct {
	shop
	central *cluster
}

// ipFamily is how the clients' tools select an IP family.
type ipFamily struct{ record, curl string }

var ipv4, ipv6 = ipFamily{"A", "-4 "}, ipFamily{"AAAA", "-6 "}

func (c *cluster) families() (all []ipFamily) {
	if c.stack.hasIPv4() {
		all = append(all, ipv4)
	}
	if c.stack.hasIPv6() {
		all = append(all, ipv6)
	}
	return all
}

// TestIPFamilies connects clusters of which two have no IP family in common. The subtests change the clusters, in order.
func TestIPFamilies(t *testing.T) {
	if os.Getenv(kubeconfigsEnv) != "" {
		t.Skip("it needs clusters of its own")
	}
	t.Setenv(clustersEnv, "3")
	f := startStacks(t, []stack{oldestStack(t), dualStack, ipv6Stack}, "1.10.1", "1.12.1", "1.15.0")
	m := mixedFleet{shop{newOperator(t, f), f.clusters[0], f.clusters[1]}, f.clusters[2]}
	for _, c := range m.clusters {
		c.apply(t, m.renderManifest(c, client+"---"+web+"---"+webExports))
		servers := m.renderManifest(c, dualStackServices(gameDayServers+"---"+gameDayFront))
		c.apply(t, replace(t, servers, "NODE", fmt.Sprintf("c%d-n2", c.number)))
	}

	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"Connect", m.testConnect},
		{"Tunnel", m.testTunnel},
		{"ManyPorts", m.testManyPorts},
		{"Gateways", m.testGateways},
		{"ClientIdentity", m.testClientIdentity},
		{"OrdinaryNames", m.testOrdinaryNames},
		{"Status", m.awaitHealthy}, // by now, each health check has a result
		{"PublishedHost", m.testPublishedHost},
		{"DeadNode", m.testDeadNode},
	} {
		if passed := t.Run(step.name, step.test); !passed && step.name == "Connect" {
			return
		}
	}
}

// testManyPorts reaches the last port that a Service can export from west, which has the oldest Kubernetes. Its API server and
// kube-proxy must take an EndpointSlice with all ports.
func (m mixedFleet) testManyPorts(t *testing.T) {
	const firstPort = 2000
	var ports strings.Builder
	for i := range discovery.MaxPorts {
		fmt.Fprintf(&ports, "{name: p%d, port: %d, targetPort: 8080},", i, firstPort+i)
	}
	m.east.apply(t, `
apiVersion: v1
kind: Service
metadata: {name: ports, namespace: demo, annotations: {isthmus.dev/export: "true"}}
spec: {selector: {app: web}, ports: [`+ports.String()+`]}
`)
	defer m.east.kubectl(t, "-n demo delete service ports")
	defer m.drainService(t, m.east, "demo", "ports")

	for _, port := range []int{firstPort, firstPort + discovery.MaxPorts - 1} {
		m.west.awaitCurl(t, fmt.Sprint("http://ports.demo.global:", port), "Name: east")
	}
}

// dualStackServices gives Services both families where the cluster has them.
func dualStackServices(manifests string) string {
	return strings.ReplaceAll(manifests, "spec: {selector:", "spec: {ipFamilyPolicy: PreferDualStack, selector:")
}

// webExports are for the Pods of web. The first has only the cluster's primary family, as most Services do.
const webExports = `
apiVersion: v1
kind: Service
metadata: {name: web-CLUSTER_NAME, namespace: demo, annotations: {isthmus.dev/export: "true"}}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}, {name: udp, port: 82, targetPort: 8080, protocol: UDP}]}
---
apiVersion: v1
kind: Service
metadata: {name: balanced-CLUSTER_NAME, namespace: demo}
spec: {type: LoadBalancer, ipFamilyPolicy: PreferDualStack, selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
`

// secondFamilyExport is for the dual-stack cluster.
const secondFamilyExport = `
apiVersion: v1
kind: Service
metadata: {name: second, namespace: demo, annotations: {isthmus.dev/export: "true"}}
spec: {ipFamilies: [IPv6], selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
`

const allThree = "--context west --context east --context central"

func (m mixedFleet) testConnect(t *testing.T) {
	withoutRelay := "connect --context west --context central --image " + m.images.product
	m.runExpectingError(t, withoutRelay, "central: has only IPv6", "dual-stack cluster")
	require.NotContains(t, m.central.kubectl(t, "get namespaces -o name"), "isthmus", "it has stopped before any change")

	m.connect(t, allThree, threeNameServers)
	again := m.run(t, "connect "+allThree)
	require.Regexp(t, `central: private cluster: .* east=\[fd00:30:2::`, again)
	require.NotContains(t, again, "Warning")
	require.Equal(t, 6, strings.Count(m.run(t, "test "+allThree), "a Pod reached http://"), "every cluster reaches every other")
}

// awaitHealthy waits until `isthmus status` succeeds in all clusters. The relay's address of the other family must not count as down.
func (m mixedFleet) awaitHealthy(t *testing.T) {
	for _, c := range m.clusters {
		m.awaitReport(t, "gateways --context "+c.name, ` up `)
		require.NotRegexp(t, `(?m)^east .* down `, m.run(t, "gateways --context "+c.name))

		await(t, waitTimeout, func() error {
			out, err := m.command(t.Context(), "status", "--context", c.name).CombinedOutput()
			if err != nil {
				time.Sleep(time.Second)
				return fmt.Errorf("status in %s: %w: %s", c.name, err, out)
			}
			return nil
		})
	}
}

// lookUp returns the addresses that the cluster's client gets for a name that exists.
func (c *cluster) lookUp(t *testing.T, name string, f ipFamily) []string {
	t.Helper()
	out, err := c.exec("dig +noall +comments +answer " + name + ". " + f.record)
	require.NoError(t, err)
	require.Contains(t, out, "status: NOERROR")
	return addressesIn(out)
}

func addressesIn(text string) (all []string) {
	for word := range strings.FieldsSeq(text) {
		if _, err := netip.ParseAddr(word); err == nil {
			all = append(all, word)
		}
	}
	return all
}

// awaitCurlInAllFamilies is awaitCurl with each family of the cluster.
func (c *cluster) awaitCurlInAllFamilies(t *testing.T, url, want string) {
	t.Helper()
	for _, f := range c.families() {
		c.awaitCurl(t, f.curl+url, want)
	}
}

// testTunnel sends TCP and UDP from each cluster to each other, in all families of the client.
func (m mixedFleet) testTunnel(t *testing.T) {
	m.east.apply(t, secondFamilyExport)
	for _, from := range m.clusters {
		for _, to := range m.clusters {
			if from == to {
				continue
			}
			name := "web-" + to.name + ".demo.global"
			from.awaitCurlInAllFamilies(t, "http://"+name, "Name: "+to.name)

			for _, f := range []ipFamily{ipv4, ipv6} {
				addresses := from.lookUp(t, name, f)
				if !slices.Contains(from.families(), f) {
					require.Empty(t, addresses, "%s cannot use the %s record of %s", from.name, f.record, name)
					continue
				}
				require.Len(t, addresses, 1)
				awaitOutput(t, "Name: "+to.name, func() (string, error) { return from.exec("udp " + net.JoinHostPort(addresses[0], "82")) })
			}
		}
		from.awaitCurl(t, "http://second.demo.global", "Name: east")
	}
}

// balancerAddresses waits for those of a Service in one family.
func (c *cluster) balancerAddresses(t *testing.T, namespace, name string, f ipFamily) (all []string) {
	t.Helper()
	c.awaitBalancerAddress(t, namespace, name)
	for _, ingress := range c.service(t, namespace, name).Status.LoadBalancer.Ingress {
		if strings.Contains(ingress.IP, ":") == (f == ipv6) {
			all = append(all, ingress.IP)
		}
	}
	return all
}

// testGateways exports load balancers. Without the tunnel, clients need a family in common with the gateway.
func (m mixedFleet) testGateways(t *testing.T) {
	for _, c := range m.clusters {
		c.kubectl(t, "-n demo annotate service balanced-"+c.name+" isthmus.dev/export=true isthmus.dev/gateway=loadBalancer")
		defer c.kubectl(t, "-n demo annotate service balanced-"+c.name+" isthmus.dev/export-")
	}

	for _, pair := range [][2]*cluster{{m.west, m.east}, {m.east, m.west}, {m.central, m.east}, {m.east, m.central}} {
		from, to := pair[0], pair[1]
		service := "balanced-" + to.name
		from.awaitCurl(t, "http://"+service+".demo.global", "Name: "+to.name)
		for _, f := range from.families() {
			require.Equal(t, to.balancerAddresses(t, "demo", service, f), from.lookUp(t, service+".demo.global", f), from.name)
		}
	}

	m.awaitReport(t, "status --context west", `no address that they can use for .*balanced-central`)
	m.awaitReport(t, "status --context central", `no address that they can use for .*balanced-west`)
}

// testClientIdentity checks that each cluster identifies its Pod by any of its addresses, also across the relay.
func (m mixedFleet) testClientIdentity(t *testing.T) {
	for _, pair := range [][2]*cluster{{m.central, m.west}, {m.west, m.central}, {m.east, m.west}} {
		from, to := pair[0], pair[1]
		url := "http://web-" + to.name + ".demo.global"
		annotate := "-n demo annotate --overwrite service web-" + to.name + " isthmus.dev/clients"

		to.kubectl(t, annotate+"="+from.name+"/shop")
		for _, f := range from.families() {
			from.awaitCurlError(t, f.curl+url)
		}

		to.kubectl(t, annotate+"="+from.name+"/demo/default")
		for _, f := range from.families() {
			from.awaitCurl(t, f.curl+url, "Name: "+to.name)
			to.awaitAccess(t, func(a access) bool {
				return a.ClientCluster == from.name && a.Pod == "client" && a.Address.Addr().Is6() == (f == ipv6)
			})
		}
		to.kubectl(t, annotate+"-")
	}
}

// testOrdinaryNames moves a Service on standby and a routed one from central and east to west, and back.
func (m mixedFleet) testOrdinaryNames(t *testing.T) {
	m.west.kubectl(t, "-n shop annotate service front isthmus.dev/export=true")
	importers := []*cluster{m.east, m.central}
	for _, c := range importers {
		c.awaitRollout(t, "shop", "deployment/orders")
		m.run(t, "failover enable front.shop --routed --context "+c.name)
	}

	for _, replicas := range []int{0, 2} {
		for _, c := range importers {
			c.kubectl(t, fmt.Sprint("-n shop scale deployment orders --replicas=", replicas))
		}
		for _, c := range importers {
			want := "Name: " + c.name
			if replicas == 0 {
				want = "Name: west"
			}
			c.awaitCurlInAllFamilies(t, "http://orders.shop", want)
			c.awaitCurlInAllFamilies(t, "http://front.shop", want)
		}
	}

	for _, c := range m.clusters {
		m.awaitReport(t, "failover check orders.shop.svc --context "+c.name, `(?s)80/tcp +2 +ok.*80/tcp +2 +ok`)
	}
}

const threeNameServers = `
publish:
  zones:
    - name: apps.example.com
      nameServers: [ns-west.example.com, ns-east.example.com, ns-central.example.com]
      hosts: [{match: shop.apps.example.com, namespaces: [demo]}]
      privateAddresses: true
      ttl: 5
`

// testPublishedHost fails a host over from east to west, and then to central. All name servers must agree, although two of them can
// check only one family.
func (m mixedFleet) testPublishedHost(t *testing.T) {
	order := []*cluster{m.east, m.west, m.central}
	for priority, c := range order {
		const annotate = "-n demo annotate --overwrite service balanced-%s isthmus.dev/publish=%s isthmus.dev/priority=%d"
		c.kubectl(t, fmt.Sprintf(annotate, c.name, publishedHost, priority))
	}

	for _, serving := range order {
		for _, f := range serving.families() {
			m.awaitPublished(t, f, serving, serving.balancerAddresses(t, "demo", "balanced-"+serving.name, f))
		}
		if serving == m.west {
			m.awaitPublished(t, ipv6, serving, nil)
		}
		m.awaitReport(t, "list --hosts --context central", publishedHost+` +demo +\S+( over)? +`+serving.name)
		if serving != m.central {
			serving.kubectl(t, "-n demo scale deployment web --replicas=0")
		}
	}
}

// awaitPublished waits until all name servers answer with some addresses, and requests the host from outside at each.
func (m mixedFleet) awaitPublished(t *testing.T, f ipFamily, serving *cluster, want []string) {
	t.Helper()
	outside := visitor{netns: m.rig.mustRun(t, "outside")}
	output := func(cmd *exec.Cmd) string {
		out, _ := cmd.CombinedOutput() // it has the error
		return string(out)
	}

	for _, c := range m.clusters {
		server := c.awaitBalancerAddress(t, "isthmus", "isthmus-nameserver")
		await(t, waitTimeout, func() error {
			out := output(outside.command(t.Context(), "dig", "@"+server, "+noall", "+comments", "+answer", publishedHost, f.record))
			if !strings.Contains(out, "status: NOERROR") || !slices.Equal(want, addressesIn(out)) {
				time.Sleep(time.Second)
				return fmt.Errorf("the name server of %s: want %s %v, got %s", c.name, f.record, want, out)
			}
			return nil
		})
	}

	for _, address := range want {
		url := "http://" + net.JoinHostPort(address, "80")
		require.Contains(t, output(outside.command(t.Context(), "curl", "-sS", "--noproxy", "*", "-m", "5", url)), "Name: "+serving.name)
	}
}

// testDeadNode switches off the node of central's servers, which also has Pods of Isthmus. The routed Service must recover long before
// Kubernetes notices.
func (m mixedFleet) testDeadNode(t *testing.T) {
	front := net.JoinHostPort(m.central.service(t, "shop", "front").Spec.ClusterIP, "80") // the node may have the cluster DNS too
	l := m.startLoadOn(t, m.central, "c3-n1", "clients", "POST:http://"+front)
	l.awaitOnly(t, " central")

	began := time.Now()
	m.rig.mustRun(t, "stop-node", "3", "2")
	m.awaitReport(t, "status --context central", "nodes do not reply.*c3-n2") // only until Kubernetes notices too
	time.Sleep(time.Until(began.Add(45 * time.Second)))
	ended := time.Now()

	replies := l.column(t, 0, began, ended)
	got := measureErrors(replies, began, ended)
	t.Log("errors lasted", got)
	require.Positive(t, got.errors, "no client has noticed the fault")
	require.True(t, within(25).allows(got), "errors lasted %s. %s", got, timeline(replies, began))
}
