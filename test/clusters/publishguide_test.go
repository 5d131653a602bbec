package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/child"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/page"
)

// printedRecord matches a record that `isthmus connect` prints for the parent zone.
var printedRecord = regexp.MustCompile(`\S+\.example\.com\. +(NS|A) .*\n`)

const (
	// These addresses are in the visitor's network namespace.
	resolverIP = "127.0.0.1"
	parentIP   = "127.0.0.2"

	parentZone = `$TTL 3600
@ SOA ns hostmaster 1 14400 3600 1209600 3600
@ NS ns
ns A ` + parentIP + "\n"

	parentConf = `server:
  listen: ` + parentIP + `@53
  rundir: %[1]q
database:
  storage: %[1]q
zone:
  - domain: example.com
    file: "%[1]s/zone"
`
	// The resolver knows only the parent zone, so it has to follow the delegation.
	resolverConf = `server:
  interface: ` + resolverIP + `
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  module-config: iterator
  do-not-query-localhost: no
  local-zone: "." refuse
  local-zone: "example.com." transparent
stub-zone:
  name: example.com
  stub-addr: ` + parentIP + "\n"
)

func followPublishedHost(g guide, f *fleet) {
	for _, c := range f.clusters {
		f.traefik(g.t, c)
	}
	g.saveYAML("## Prerequisites", "echo-route.yaml")
	g.followSection("## Prerequisites", 1)

	const heading = "## Publish a host"
	steps := g.steps(heading, 4)
	connect, annotate, list, check := steps[0], steps[1], steps[2], steps[3]

	g.saveYAML(heading, "values.yaml")
	printed, err := g.run(connect.script)
	require.NoError(g.t, err, printed)
	addresses := pageAddresses(g.t, f)
	require.Empty(g.t, page.MissingLines(addresses.Replace(printed), connect.shown), printed)
	g.follow(annotate, list)

	outside := asVisitor(g, f, addresses)
	nameServer := f.clusters[0].awaitBalancerAddress(g.t, "isthmus", "isthmus-nameserver")
	outside.await(check.script+" --name-server "+nameServer+":53", "has a standby")
	startParentZone(outside, f, printedRecord.FindAllString(printed, -1))
	outside.follow(check)
	followVisitorFailover(outside)

	// "Stop publishing a zone" has its commands in prose.
	for _, c := range f.clusters {
		c.kubectl(g.t, "-n demo annotate httproute echo isthmus.dev/publish- isthmus.dev/priority-")
	}
	g.do("echo 'publish: {zones: []}' >values.yaml; " + connect.script)
	for _, c := range f.clusters {
		g.await("kubectl --context "+c.name+" -n isthmus get service isthmus-nameserver || true", "NotFound")
	}
}

func followVisitorFailover(g guide) {
	steps := g.steps("## Try a failover", 3)
	fail, repair, explain := steps[0], steps[1], steps[2]
	defer g.follow(repair)

	// This caches west's address in the resolver, so the page must wait long enough for the TTL.
	g.await("curl -sS -m 5 http://echo.apps.example.com", "Name: west")
	g.follow(fail, repair, explain)
}

// pageAddresses replaces the addresses of the load balancers with those that the page shows for them.
func pageAddresses(t *testing.T, f *fleet) *strings.Replacer {
	west, east := f.clusters[0], f.clusters[1]
	return strings.NewReplacer(
		west.awaitBalancerAddress(t, "traefik", "traefik"), "172.30.1.200",
		east.awaitBalancerAddress(t, "traefik", "traefik"), "172.30.2.200",
		west.awaitBalancerAddress(t, "isthmus", "isthmus-nameserver"), "172.30.1.202",
		east.awaitBalancerAddress(t, "isthmus", "isthmus-nameserver"), "172.30.2.202",
	)
}

// asVisitor returns a guide whose commands run in the network between the clusters, which has no route out of the rig. They get their
// resolver in a private mount namespace. nsswitch.conf is replaced too, because it may send lookups to the machine's systemd-resolved.
func asVisitor(g guide, f *fleet, addresses *strings.Replacer) guide {
	dir := writeTempFiles(g.t, map[string]string{"resolv.conf": "nameserver " + resolverIP + "\n", "nsswitch.conf": "hosts: files dns\n"})

	// The usual kubeconfigs point to the machine's loopback interface.
	inRig := &fleet{dir: dir}
	for _, c := range f.clusters {
		kubeconfig := f.rig.mustRun(g.t, "kubeconfig", "-inside", strconv.Itoa(c.number))
		inRig.clusters = append(inRig.clusters, &cluster{name: c.name, kubeconfig: kubeconfig})
	}

	enter := "ip netns exec " + f.rig.mustRun(g.t, "outside") + " unshare --mount --propagation private sh -ec "
	setup := fmt.Sprintf(`for file in resolv.conf nsswitch.conf; do mount --bind %q/$file /etc/$file; done
export KUBECONFIG=%q no_proxy='*' NO_PROXY='*'
`, dir, newOperator(g.t, inRig).kubeconfig)

	return guide{g.t, g.file, func(script string) (string, error) {
		out, err := g.run(enter + "'" + strings.ReplaceAll(setup+script, "'", `'\''`) + "'")
		return addresses.Replace(out), err
	}}
}

// startParentZone serves example.com with further records from Knot, and runs Unbound as the visitor's resolver.
func startParentZone(outside guide, f *fleet, records []string) {
	t := outside.t
	zoneDir := writeTempFiles(t, map[string]string{"zone": parentZone + strings.Join(records, "")})
	confDir := writeTempFiles(t, map[string]string{"knot.conf": fmt.Sprintf(parentConf, zoneDir), "unbound.conf": resolverConf})

	v := visitor{netns: f.rig.mustRun(t, "outside")}
	serve := func(address string, args ...string) {
		server := v.command(t.Context(), args...)
		server.Stderr = t.Output()
		server.SysProcAttr = child.DieWithParent()
		require.NoError(t, server.Start())
		t.Cleanup(func() { _ = server.Wait() })
		outside.await("dig +short @"+address+" example.com SOA", "hostmaster.example.com")
	}

	// Knot comes first, because Unbound remembers a server that did not respond.
	serve(parentIP, need.Program(t, "knotd"), "-c", filepath.Join(confDir, "knot.conf"))
	serve(resolverIP, need.Program(t, "unbound"), "-d", "-c", filepath.Join(confDir, "unbound.conf"))
}

// writeTempFiles returns a new directory with the given contents by file name.
func writeTempFiles(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}
