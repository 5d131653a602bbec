// Package diagnosis makes the errors and faults of a first installation, with real processes. Whenever the client fails,
// `isthmus check` or `isthmus status` must name the cause.
package diagnosis

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/catest"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/namespace"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

var noNamespace string

func TestMain(m *testing.M) {
	noNamespace = namespace.Enter()
	defer kubetest.Share()()
	cluster.Main(m)
}

// The networks of the sites. All their addresses are local to the test's network namespace.
const westNetwork, eastNetwork = "192.0.2.", "198.51.100."

const forbidP256 = "GODEBUG=tlsauth=no256ecc"

// setUp is a correct way to install.
type setUp struct {
	name  string
	apply func(*installation)
}

var (
	plain  = setUp{"hosts", func(*installation) {}}
	tunnel = setUp{"hosts with the tunnel", func(in *installation) {
		in.west.addTunnel()
		in.east.addTunnel()
	}}
	// As with a NetworkPolicy, which the kubelet's probes pass, the server stays ready behind a firewall.
	uncheckedTunnel = setUp{"hosts with the tunnel and no check", func(in *installation) {
		tunnel.apply(in)
		in.east.edit("watcher.yaml", "check: tcp", "check: none")
	}}
	// The commands of this test do not come from loopback, so by default they would get no list of clients.
	openReports = setUp{"hosts with the tunnel and open reports", func(in *installation) {
		tunnel.apply(in)
		for _, s := range []*site{in.west, in.east} {
			s.files["watcher.yaml"] += "security: {restrictWatcherReports: false}\n"
		}
	}}
	slowChecks = setUp{"hosts with the default checks", func(in *installation) {
		in.west.edit("watcher.yaml", "health: {interval: 1s, timeout: 1s}\n", "")
		in.east.edit("watcher.yaml", "health: {interval: 1s, timeout: 1s}\n", "")
	}}
	strongKeys = setUp{"hosts with the tunnel that forbid P-256", func(in *installation) {
		tunnel.apply(in)
		in.west.env, in.east.env = []string{forbidP256}, []string{forbidP256}
	}}
	kubeServer = setUp{"Kubernetes in east", (*installation).serveFromKubernetes}
	kubeClient = setUp{"Kubernetes in west", func(in *installation) { in.west.useKubernetes() }}
)

// scenario is a set-up with an error, with a fault, or with neither.
type scenario struct {
	name  string
	setUp setUp
	// before changes the installation before it starts, and fault after the client's first success.
	before, fault func(*installation)

	// ask is a command and its sites, as in "status west". In each, it must exit with code, and print what matches want.
	ask  string
	code int
	want string
	// within is how soon after the fault it must do so, if the product promises that.
	within time.Duration
	// repair follows, if it is set. Both sites must then be healthy again.
	repair func(*installation)
}

func stopServer(in *installation) { require.NoError(in.t, in.server.Close()) }

// withdrawService is what a team does that has forgotten a client.
func withdrawService(in *installation) {
	time.Sleep(2 * time.Second) // the watchers count clients from their first reading of the counters, a second after their start
	require.NoError(in.t, in.request())
	in.east.rewrite("watcher.yaml", servicesLine.ReplaceAllString(in.east.files["watcher.yaml"], "services: []"))
}

func restoreService(in *installation) { in.east.rewrite("watcher.yaml", in.east.files["watcher.yaml"]) }

// dropPackets is a firewall in front of the server. It exists only in the test's network namespace.
func dropPackets(in *installation) {
	in.nft("add table inet t%[1]d { chain input { type filter hook input priority 0; tcp dport %[1]d ip daddr %[2]s drop; }; }",
		in.port, in.east.machine)
}

// forbidKeyOfEast leaves the sites in the middle of a rotation to P-384, in which west forbids the old curve too early.
func forbidKeyOfEast(in *installation) {
	old := catest.NewP256(in.t, "prod")
	next := cluster.NewCA(in.t, "prod")

	cluster.IssueAll(in.t, old, "east", in.east.dir, "east-")
	cluster.IssueAll(in.t, next, "west", in.west.dir, "west-")
	for _, s := range []*site{in.west, in.east} {
		s.files["ca.crt"] = string(old.CertPEM()) + string(next.CertPEM())
	}
	in.west.env = []string{forbidP256}
}

var scenarios = []scenario{
	{name: "nothing is wrong", setUp: plain},
	{name: "nothing is wrong", setUp: tunnel},
	{name: "nothing is wrong", setUp: strongKeys},
	{name: "nothing is wrong", setUp: kubeServer},
	{name: "nothing is wrong", setUp: kubeClient},

	// watcher.yaml
	{
		name: "a field is misspelt", setUp: plain,
		before: func(in *installation) { in.east.edit("watcher.yaml", "addresses:", "adresses:") },
		ask:    "check east", code: 1, want: `adresses.*addresses`,
	},
	{
		name: "a certificate was not copied", setUp: plain,
		before: func(in *installation) { in.west.edit("watcher.yaml", "west-watcher.crt", "watcher.crt") },
		ask:    "check west", code: 1, want: `watcher.crt: certificate file does not exist`,
	},
	{
		name: "the watcher has the other site's certificate", setUp: plain,
		before: func(in *installation) { in.east.edit("watcher.yaml", "east-watcher.", "west-watcher.") },
		ask:    "check east", code: 1, want: `west-watcher.crt.*west.*east`,
	},
	{
		name: "the sites have different CAs", setUp: plain,
		before: func(in *installation) {
			other := cluster.NewCA(in.t, "prod")
			cluster.IssueAll(in.t, other, "east", in.east.dir, "east-")
		},
		ask: "status west", code: 1, want: `seed .*certificate`,
	},
	{
		name: "one site forbids the other's key", setUp: plain,
		before: forbidKeyOfEast,
		ask:    "status west east", code: 1, want: `(?s)seed .*tls: .*TCP connects, but TLS fails.*GODEBUG`,
	},
	{
		name: "the seeds have the wrong port", setUp: plain,
		before: func(in *installation) {
			in.west.edit("watcher.yaml", "join: ["+in.east.host, "join: ["+in.east.host+":7947")
			in.east.edit("watcher.yaml", "join: ["+in.west.host, "join: ["+in.west.host+":7947")
		},
		ask: "status west", code: 1, want: `seed \S+:7947 is unreachable .*refused`,
	},
	{
		name: "the remote watcher does not run", setUp: plain,
		before: func(in *installation) { in.east.isWatcherDisabled = true },
		ask:    "status west", code: 1, want: `seed \S+:7946 is unreachable .*refused`,
	},
	{
		name: "the local watcher does not run", setUp: plain,
		before: func(in *installation) { in.west.isWatcherDisabled = true },
		ask:    "status west", code: 1, want: `refused`,
	},
	{
		name: "the service has the wrong address", setUp: plain,
		before: func(in *installation) { in.east.edit("watcher.yaml", in.east.machine, in.east.host) },
		ask:    "status east", want: `local servers fail their checks: shop/web`,
	},

	// The Corefile, and the agent.
	{
		name: "the agent connects to an address on which the watcher does not listen", setUp: plain,
		before: func(in *installation) { in.west.edit("Corefile", "watcher "+in.west.host, "watcher 127.0.0.1") },
		ask:    "check west", want: `the watcher listens on .*, and not on 127.0.0.1`,
	},
	{
		name: "the agent connects to the HTTP port", setUp: plain,
		before: func(in *installation) {
			in.west.edit("Corefile", "watcher "+in.west.host, "watcher "+in.west.host+":8080")
		},
		ask: "check west", want: `HTTP port`,
	},
	{
		name: "the agent has the other site's certificate", setUp: plain,
		before: func(in *installation) { in.west.edit("Corefile", "west-agent.", "east-agent.") },
		ask:    "check west", want: `east-agent.crt is for the cluster east`,
	},
	{
		name: "the zone is defined twice", setUp: plain,
		before: func(in *installation) {
			in.west.files["Corefile"] += fmt.Sprintf("global:53 {\n    bind %s\n    whoami\n}\n", in.west.resolver)
		},
		ask: "check west", code: 1, want: `already defined`,
	},
	{
		name: "the plugin is in the block of another zone", setUp: plain,
		before: func(in *installation) {
			in.west.edit("Corefile", "global {", "example.com {")
			in.west.edit("Corefile", "isthmus {", "isthmus global {")
		},
		ask: "check west", want: `receives no query for global`,
	},
	{
		name: "the agent does not run", setUp: plain,
		before: func(in *installation) { in.west.isAgentDisabled = true },
		ask:    "status west", want: `^2 clusters, all reachable; no DNS agent is connected to this watcher\n`,
	},
	{
		name: "the Corefile has only a name server", setUp: plain,
		before: func(in *installation) {
			in.west.edit("Corefile", "global {", "example.com {")
			in.west.edit("Corefile", "isthmus {", "isthmus {\n        published")
		},
		fault: func(in *installation) { in.west.awaitMetric("isthmus_replica_agents 1") },
		ask:   "status west", want: `^2 clusters, all reachable; no DNS agent is connected to this watcher\n(?s).*DNS agents: 0,`,
	},
	{
		name: "the agent dies", setUp: tunnel,
		fault: func(in *installation) { in.west.agent.Kill() },
		ask:   "status west", want: `^2 clusters, all reachable; no DNS agent is connected to this watcher\n`,
	},

	// The servers, and the path to them.
	{
		name: "the server dies", setUp: slowChecks, fault: stopServer,
		ask: "status west", code: 1, want: `^east: .*no cluster can serve shop/web`,
	},
	{
		name: "the server dies", setUp: tunnel, fault: stopServer,
		ask: "status west", code: 1, want: `^east: .*no cluster can serve shop/web`,
	},
	{
		name: "the remote host dies", setUp: tunnel,
		fault: func(in *installation) { in.east.watcher.Kill() },
		ask:   "status west", code: 1, want: `(?s)tunnel of east is unreachable.*no cluster can serve shop/web`,
	},
	{
		name: "only the server's site has a tunnel", setUp: plain,
		before: func(in *installation) { in.east.addTunnel() },
		ask:    "status west", code: 1, want: `no tunnel`,
	},
	{
		name: "a server on the client's host has the service's port", setUp: tunnel,
		before: func(in *installation) { in.listenOn = "" }, // all addresses of the network namespace
		ask:    "status west", code: 1, want: `port 90\d\d`,
	},

	// Outages that a team causes itself.
	{
		name: "a service in use is withdrawn", setUp: openReports, fault: withdrawService, repair: restoreService,
		ask: "status west east", code: 1,
		want: `^shop/web was withdrawn \d+s ago, while it had clients in west, most recently an unidentified one in west\n`,
	},
	{
		name: "a firewall drops the tunnel's packets", setUp: uncheckedTunnel,
		fault: func(in *installation) {
			dropPackets(in)
			in.connect() // the first client
		},
		repair: func(in *installation) { in.nft("delete table inet t%d", in.port) },
		ask:    "status east", code: 1, want: `^clients in remote clusters cannot use shop/web:90\d\d here`, within: 15 * time.Second,
	},

	// Kubernetes.
	{
		name: "the annotation is a label", setUp: kubeServer,
		before: func(in *installation) { in.east.edit("web.yaml", "annotations:", "labels:") },
		ask:    "status east", code: 1, want: `shop/web.*label`,
	},
	{
		name: "the Service has no gateway", setUp: kubeServer,
		before: func(in *installation) { in.east.edit("web.yaml", "type: LoadBalancer", "type: ClusterIP") },
		ask:    "status east", code: 1, want: `no gateway.*shop/web`,
	},
	{
		name: "the Service asks for a tunnel that is not installed", setUp: kubeServer,
		before: func(in *installation) {
			in.east.edit("web.yaml", "annotations: {", "annotations: {isthmus.dev/gateway: tunnel, ")
		},
		ask: "status east", code: 1, want: `(?s)shop/web.*tunnel`,
	},
	{
		name: "the Pods fail their readiness probes", setUp: kubeServer,
		fault: func(in *installation) {
			in.east.edit("web.yaml", "ready: true", "ready: false")
			in.east.apply()
			stopServer(in)
		},
		ask: "status east", code: 1, want: `^east: no Pod is ready, so no cluster can serve shop/web`,
	},
	{
		name: "no Pod of the agents is ready", setUp: kubeClient,
		before: func(in *installation) {
			in.west.edit("agents.yaml", "ready: true", "ready: false")
			in.west.isAgentDisabled = true
		},
		ask: "status west", code: 1, want: `^no DNS agent is ready`,
	},
}

func TestFirstDiagnosis(t *testing.T) {
	if noNamespace != "" {
		need.Missing(t, noNamespace)
	}
	for _, network := range []string{westNetwork, eastNetwork} {
		cluster.Exec(t, "ip", "route", "replace", "local", network+"0/24", "dev", "lo")
	}

	// Scenarios mostly wait for timers, so more of them run at once than there are processors. One API server is used in turn.
	hostTurns, kubernetesTurn := make(chan struct{}, 4), make(chan struct{}, 1)
	var all sync.WaitGroup
	for i, s := range scenarios {
		turns := hostTurns
		if strings.HasPrefix(s.setUp.name, "Kubernetes") {
			turns = kubernetesTurn
		}

		all.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			t.Run(s.setUp.name+"/"+s.name, func(t *testing.T) { s.run(newInstallation(t, i+1)) })
		})
	}
	all.Wait()
}

// startupTime is less than the minute after which status reports any name that is not served.
const startupTime = 50 * time.Second

func (s scenario) run(in *installation) {
	s.setUp.apply(in)
	if s.before != nil {
		s.before(in)
	}
	in.start()

	if s.before == nil {
		in.requireHealth()
	}
	if s.fault != nil {
		s.fault(in)
	}
	if s.ask == "" {
		return
	}

	command, names, _ := strings.Cut(s.ask, " ")
	for name := range strings.FieldsSeq(names) {
		s.awaitDiagnosis(in, map[string]*site{"west": in.west, "east": in.east}[name], command)
	}

	if s.repair != nil {
		s.repair(in)
		in.requireHealth()
	}
}

// awaitDiagnosis waits until a command names the cause, while the client fails.
func (s scenario) awaitDiagnosis(in *installation, asked *site, command string) {
	began := time.Now()
	var output string
	var code int
	var took time.Duration
	wait.Within(in.t, startupTime, func(try wait.Try) {
		output, code = asked.diagnose(command)
		require.Regexp(try, s.want, output)
		require.Equal(try, s.code, code, output)
		took = time.Since(began)
		require.Error(try, in.request(), "the client works")
	})

	in.t.Logf("after %.1f s:\n%s", took.Seconds(), output)
	if s.within > 0 {
		require.LessOrEqual(in.t, took, s.within)
	}
}

// requireHealth waits until the client works, and neither command finds anything.
func (in *installation) requireHealth() {
	wait.For(in.t, func(try wait.Try) { require.NoError(try, in.request()) })

	for _, s := range []*site{in.west, in.east} {
		output, code := s.diagnose("check")
		require.Zero(in.t, code, output)
		require.NotContains(in.t, output, "warning")

		wait.For(in.t, func(try wait.Try) {
			output, code := s.diagnose("status")
			require.Regexp(try, `^2 clusters, all reachable\n(?s).*DNS agents: 1, names served: 1, not served: 0`, output)
			require.Zero(try, code, output)
		})
	}
}
