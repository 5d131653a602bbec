package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// asProgram makes the test binary the program: what it prints and how it exits
// are what a user sees.
const asProgram = "ISTHMUS_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	os.Exit(m.Run())
}

func program(ctx context.Context, dir string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), asProgram+"=1", "POD_NAME=w-0", "POD_NAMESPACE=")
	cmd.Env = append(cmd.Env, "HOME="+dir, "XDG_CONFIG_HOME=") // the default directory of a CA
	return cmd
}

// run runs a command line to its end.
func run(t *testing.T, dir string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := program(ctx, dir, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	_ = cmd.Run() // its exit code is what counts
	require.NoError(t, ctx.Err(), "%v did not end", args)
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}

// site is a folder with certificates of "west" and "east", manifests of "west"
// and a watcher.yaml on free ports.
type site struct {
	dir          string
	gossip, http string // free ports
}

func newSite(t *testing.T) site {
	t.Helper()
	s := site{dir: t.TempDir(), gossip: freeport.Port(t), http: freeport.Port(t)}
	for _, args := range [][]string{
		{"pki", "init", "--clusterset", "prod", "--dir", "pki"},
		{"pki", "issue", "--cluster", "west"},
		{"pki", "issue", "--cluster", "east"},
	} {
		code, _, stderr := run(t, s.dir, args...)
		require.Zero(t, code, stderr)
	}
	require.NoError(t, os.Mkdir(filepath.Join(s.dir, "west"), 0o755))
	s.write(t, "west/service.yaml", "apiVersion: v1\nkind: Service\nmetadata: {name: a, namespace: b, annotations: {isthmus.dev/export: \"true\", isthmus.dev/gateway: 192.0.2.10}}\nspec: {clusterIP: 10.0.0.1, ports: [{port: 80}]}\n")
	s.write(t, "watcher.yaml", s.config())
	return s
}

func (s site) config() string {
	return strings.Join([]string{
		"clusterset: prod",
		"cluster: west",
		"locality: us-west1/us-west1-a",
		"source: {manifests: {dir: west}}",
		"gossip: {listen: 127.0.0.1:" + s.gossip + ", advertise: 127.0.0.1:" + s.gossip + "}",
		"tls: {cert: pki/west-watcher.crt, key: pki/west-watcher.key, ca: pki/ca.crt}",
		"state: state",
		"http: 127.0.0.1:" + s.http,
	}, "\n") + "\n"
}

func (s site) write(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

// takenPort is a port that somebody listens on until the test ends.
func takenPort(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	_, port, err := net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	return port
}

func TestCommandLines(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	dir := t.TempDir()
	for _, tt := range []struct {
		args string
		code int
		want string // begins stdout or stderr
	}{
		{"", 0, "Isthmus is multi-cluster DNS"},
		{"version", 0, "isthmus "},
		{"--version", 0, "isthmus "},
		{"connect --dry-run --context west", 2, "isthmus: --dry-run needs a directory"},
		{"connect --context west --dry-run", 2, "isthmus: --dry-run needs a directory"},
		{"connect --context west --dry-run=", 2, "isthmus: --dry-run needs a directory"},
		{"connect --dry-run --context=west", 2, "isthmus: --dry-run needs a directory"},
		{"dns -conf missing -p 1053", 2, "isthmus: missing: "},
		{"version -o yaml", 2, `isthmus: -o "yaml": want table or json`},
		{"nonsense", 2, `isthmus: unknown command "nonsense" for "isthmus": want one of bug-report, calls, `},
		{"stauts", 2, `isthmus: unknown command "stauts" for "isthmus": did you mean "status"?`},
		{"watch --nonsense", 2, "isthmus: unknown flag: --nonsense"},
		{"watch --log-level loud", 2, `isthmus: invalid argument "loud" for "--log-level" flag: want debug, info, warn or error`},
		{"run --log-level loud", 2, `isthmus: run: invalid value "loud" for flag -log-level: want debug, info, warn or error`},
		{"watch extra", 2, `isthmus: unknown command "extra" for "isthmus watch"`},
		{"watch", 2, "isthmus: watcher.yaml: cannot be read: no such file or directory: give a file with -c"},
		{"failover enable", 2, "isthmus: failover enable: want the name of one Service"},
		{"failover enable orders --context west", 2, `isthmus: "orders" is not the name of a Service with its namespace`},
		{"failover enable orders.shop.global --context west", 2, `isthmus: "orders.shop.global" is not the name of a Service`},
		{"failover enable orders.shop -n bank", 2, `isthmus: "orders.shop" has a namespace already`},
		{"failover enable shop/orders", 2, "isthmus: isthmus failover enable: --context is missing"},
		{"failover enable orders.shop.svc.cluster.local --backend pods", 2, "isthmus: failover enable: --backend needs --routed"},
		{"failover enable orders -f missing.yaml", 2, "isthmus: --filename: open missing.yaml"},
		{"failover enable orders -f -", 2, "isthmus: - is empty"},
		{"failover disable", 2, "isthmus: failover disable: want the name of a Service"},
		{"failover disable orders.shop --all-routed", 2, "isthmus: failover disable: --all-routed is for a whole cluster"},
		{"explain", 2, "isthmus: accepts 1 arg(s), received 0"},
		{"explain a.b -n b", 2, `isthmus: explain: "a.b" has a namespace already: omit --namespace`},
		{"explain a.b --client x", 2, `isthmus: --client "x": want an IP address`},
		{"dns", 2, "isthmus: Corefile: cannot be read: no such file or directory: give a Corefile with --conf"},
		{"dns -nonsense", 2, "isthmus: dns: flag provided but not defined: -nonsense; see `isthmus dns -h`"},
		{"dns extra", 2, `isthmus: dns: unexpected argument "extra"`},
		{"dns --log-format xml", 2, `isthmus: dns: --log-format "xml": want text or json`},
		{"dns --plugins", 0, "acl\nany\n"},
		{"dns --version", 0, "isthmus "},
		{"dns -h", 0, "Run an agent: CoreDNS with the isthmus plugin."},
		{"run -nonsense", 2, "isthmus: run: flag provided but not defined: -nonsense"},
		{"check", 2, "isthmus: check: nothing to check"},
		{"check -c missing.yaml", 1, "isthmus: missing.yaml: cannot be read: no such file or directory: give a file with -c"},
		{"check --conf missing", 1, "isthmus: missing: cannot be read: no such file or directory: give a Corefile with --conf"},
		{"pki init", 2, "isthmus: isthmus pki init: --clusterset is missing: name of the clusterset, as in watcher.yaml"},
		{
			"pki issue --cluster west --dir pki", 2,
			"isthmus: open pki/ca.crt: no such file or directory: set --dir to the root CA's directory",
		},
		{"pki issue --cluster west --days 0", 2, "isthmus: --days 0: want 1 to 36500"},
		{"tunnel", 2, "isthmus: isthmus tunnel: --watcher is missing: give the address of this cluster's watchers"},
		{"tunnel --watcher west:7946 --tls tls.crt,tls.key", 2, "isthmus: isthmus tunnel: --tls: want three files, CERT,KEY,CA, which `isthmus pki` makes"},
		{"tunnel --watcher west:7946 --tls a,b,c", 2, "isthmus: a: certificate file does not exist"},
		{"status --addr ftp://x", 2, `isthmus: watcher address "ftp://x": want http://host:port`},
		{"status --addr 127.0.0.1:1", 1, `isthmus: query the watcher: Get "http://127.0.0.1:1/api/v1/status": dial tcp 127.0.0.1:1: connect: connection refused; set its address with --addr, or its cluster with --context`},
		{"list --addr 127.0.0.1:1", 1, "isthmus: query the watcher: "},
		{"drain", 2, "isthmus: drain: want the name of one cluster, got 0"},
		{"undrain EAST", 2, `isthmus: undrain: cluster "EAST" is not a lower-case DNS label`},
		{"drain east --kubeconfig missing", 2, "isthmus: invalid context: kubeconfig: "},
		{"drain east --context east -c watcher.yaml", 2, "isthmus: drain: give --context or -c, not both"},
		{"drain east -c watcher.yaml", 2, "isthmus: watcher.yaml: cannot be read: no such file or directory: give a file with -c"},
		{"status --context west --kubeconfig missing --wait 1h", 2, "isthmus: invalid context: kubeconfig: "},
	} {
		t.Run(tt.args, func(t *testing.T) {
			code, stdout, stderr := run(t, dir, strings.Fields(tt.args)...)
			require.Equal(t, tt.code, code, stderr)
			if code == 0 {
				require.True(t, strings.HasPrefix(stdout, tt.want), stdout)
				return
			}
			require.True(t, strings.HasPrefix(stderr, tt.want), stderr)
			require.Equal(t, 1, strings.Count(stderr, "\n"), stderr)
		})
	}
}

func TestVersionJSON(t *testing.T) {
	code, stdout, _ := run(t, t.TempDir(), "version", "-o", "json")
	require.Zero(t, code)
	var v version
	require.NoError(t, json.Unmarshal([]byte(stdout), &v))
	require.NotEmpty(t, v.Isthmus)
	require.True(t, strings.HasPrefix(v.Go, "go1."))
}

// TestInvalidConfigStartsNothing: what is wrong is one line with file, line and fix,
// the exit code is 2, and neither a port nor a file was taken.
func TestInvalidConfigStartsNothing(t *testing.T) {
	good := newSite(t)
	for _, tt := range []struct {
		name     string
		from, to string // replaced in watcher.yaml
		want     string
	}{
		{"unknown field", "locality:", "localty:", `watcher.yaml:3: unknown field "localty": did you mean "locality"?`},
		{"bad locality", "us-west1/us-west1-a", "us west1", `watcher.yaml:3: locality: "us west1": segment "us west1": wants letters, digits and inner '-', '_' or '.': write region[/zone[/subzone]], as in us-west1/us-west1-a`},
		{"unreadable key", "pki/west-watcher.key", "west", "watcher.yaml:6: tls: key file"},
		{"missing key", "pki/west-watcher.key", "pki/none.key", "watcher.yaml:6: tls: pki/none.key: key file does not exist; create one with `isthmus pki`"},
		{"key of another", "pki/west-watcher.key", "pki/east-watcher.key", "watcher.yaml:6: tls: pki/west-watcher.crt with key pki/east-watcher.key: "},
		{"certificate of another cluster", "west-watcher.crt, key: pki/west", "east-watcher.crt, key: pki/east", "watcher.yaml:6: tls.cert: pki/east-watcher.crt names spiffe://prod/cluster/east/watcher, but this is spiffe://prod/cluster/west/watcher; use that cluster's watcher certificate"},
		{"certificate of an agent", "west-watcher.crt, key: pki/west-watcher", "west-agent.crt, key: pki/west-agent", "watcher.yaml:6: tls.cert: pki/west-agent.crt names spiffe://prod/cluster/west/agent, but this is"},
		{"certificate of another clusterset", "clusterset: prod", "clusterset: other", `watcher.yaml:6: tls: pki/west-watcher.crt: names clusterset "prod", but the configuration says "other"; use a certificate issued for it`},
		{"routing", "state: state", "routing: {distribute: [{from: a, to: {b: 90}}]}", "watcher.yaml:7: routing.distribute[0].to: weights sum up to 90, want 100"},
		{"no folder", "dir: west", "dir: nowhere", "watcher.yaml:4: source.manifests.dir: "},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if testing.Short() {
				t.Skip("too slow for the race detector")
			}
			require.Contains(t, good.config(), tt.from)
			s := good
			s.dir = t.TempDir()
			for _, link := range []string{"pki", "west"} {
				require.NoError(t, os.Symlink(filepath.Join(good.dir, link), filepath.Join(s.dir, link)))
			}
			s.write(t, "watcher.yaml", strings.Replace(s.config(), tt.from, tt.to, 1))
			s.requireRefused(t, tt.want, "watch")
			s.requireRefused(t, tt.want, "check", "-c", "watcher.yaml")
			require.NoDirExists(t, filepath.Join(s.dir, "state", "epoch"))
		})
	}
	t.Run("busy gossip port", func(t *testing.T) {
		s := good
		s.gossip = takenPort(t)
		s.write(t, "watcher.yaml", s.config())
		s.requireRefused(t, "watcher.yaml:5: gossip.listen: gossip address 127.0.0.1:"+s.gossip+" is in use: ", "watch")
	})
	t.Run("busy http port", func(t *testing.T) {
		s := good
		s.http = takenPort(t)
		s.write(t, "watcher.yaml", s.config())
		s.requireRefused(t, "watcher.yaml:8: http: listen tcp 127.0.0.1:"+s.http+": bind: address already in use; stop the process that uses the port, or choose another", "watch")
	})
	t.Run("busy dns port", func(t *testing.T) {
		port := takenPort(t)
		good.write(t, "Corefile", "# agents\n.:"+port+" {\n  bind 127.0.0.1\n}\n")
		good.requireRefused(t, "Corefile: address 127.0.0.1:"+port+" is in use: stop the process that listens there, or use another port", "dns")
	})
}

func (s site) requireRefused(t *testing.T, want string, args ...string) {
	t.Helper()
	code, _, stderr := run(t, s.dir, args...)
	exit := 2
	if args[0] == "check" { // it did what it is for
		exit = 1
	}
	require.Equal(t, exit, code, stderr)
	require.True(t, strings.HasPrefix(stderr, "isthmus: "+want), "got  %s\nwant isthmus: %s", stderr, want)
	require.Equal(t, 1, strings.Count(stderr, "\n"), stderr)
}

func TestCheckOutput(t *testing.T) {
	s := newSite(t)
	s.write(t, "Corefile", fmt.Sprintf("global:%s {\n  bufsize 1232\n  isthmus {\n    watcher 127.0.0.1:%s\n    tls pki/west-agent.crt pki/west-agent.key pki/ca.crt\n    clusterset prod\n  }\n}\n", freeport.Port(t), s.gossip))
	code, stdout, stderr := run(t, s.dir, "check", "-c", "watcher.yaml", "--conf", "Corefile", "--manifests", "west")
	require.Zero(t, code, stderr)
	const read = "west: 1 Service, 1 exported"
	require.Equal(t, read+"\nwest: not encrypted: b/a\nwatcher.yaml: ok\nCorefile: ok\n"+
		read+"\nwest: not encrypted, unless watcher.yaml selects the tunnel: b/a\nwest: ok\n", stdout)
	require.Empty(t, stderr)

	s.write(t, "west/kustomization.yaml", "resources: [user.yaml]\n")
	s.write(t, "west/broken.yaml", "kind: Service\n  apiVersion: v1\n")
	s.write(t, "Corefile", ".:0 {\n  isthmus {\n    wather 127.0.0.1\n  }\n}\n")
	code, stdout, stderr = run(t, s.dir, "check", "-c", "watcher.yaml", "--conf", "Corefile")
	require.Equal(t, 1, code)
	require.Equal(t, read+"; 1 file not read: kustomization.yaml\n", stdout)
	lines := strings.Split(strings.TrimSpace(stderr), "\n")
	require.Len(t, lines, 2, stderr)
	require.True(t, strings.HasPrefix(lines[0], "isthmus: west/broken.yaml:"), lines[0])
	require.Equal(t, `isthmus: Corefile:3: plugin isthmus: unknown property "wather", did you mean "watcher"?`, lines[1])
}

func TestCheckCorefileOutsideThePod(t *testing.T) {
	const inPod = `.:53 {
    isthmus {
        watcher isthmus-watcher.isthmus.svc:7946
        tls /etc/isthmus-tls/tls.crt "/etc/isthmus-tls/tls.key" /etc/isthmus-tls/ca.crt
        clusterset prod
    }
    forward . 127.0.0.1
}
`
	s := newSite(t)
	s.write(t, "Corefile", inPod)
	code, stdout, stderr := run(t, s.dir, "check", "--conf", "Corefile")
	require.Zero(t, code, stderr)
	require.Equal(t, "Corefile: tls: not checked, because only its Pod has /etc/isthmus-tls\nCorefile: ok\n", stdout)

	for name, tt := range map[string]struct{ old, new, want string }{
		"a later plugin":     {"forward . 127.0.0.1", "forward", "Corefile:7: plugin forward: "},
		"a misspelled file":  {"tls.key", "tsl.key", "/etc/isthmus-tls/tsl.key"},
		"a misspelled mount": {"isthmus-tls/ca.crt", "isthmus-tsl/ca.crt", "/etc/isthmus-tsl/ca.crt"},
		"the key as the CA":  {"ca.crt", "tls.key", "/etc/isthmus-tls/tls.key"},
		"a wrong clusterset": {"prod", "pr/od", "Corefile:5: plugin isthmus: "},
	} {
		t.Run(name, func(t *testing.T) {
			s.write(t, "Corefile", strings.Replace(inPod, tt.old, tt.new, 1))
			code, _, stderr := run(t, s.dir, "check", "--conf", "Corefile")
			require.Equal(t, 1, code)
			require.Contains(t, stderr, tt.want)
		})
	}
}

// TestCheckReportsAllErrors: of routing and health, too, each with its line.
func TestCheckReportsAllErrors(t *testing.T) {
	s := newSite(t)
	s.write(t, "watcher.yaml", s.config()+`routing:
  failover:
    - {from: us-west1, to: [us-west1]}
  services:
    - match: payment
      ordr: latency
health:
  timeout: 9s
`)
	code, stdout, stderr := run(t, s.dir, "check", "-c", "watcher.yaml")
	require.Equal(t, 1, code)
	require.Empty(t, stdout)
	require.Equal(t, `isthmus: watcher.yaml:11: routing.failover[0].to[0]: "us-west1" can't fail over to itself
isthmus: watcher.yaml:13: routing.services[0].match: "payment": want NAMESPACE/NAME, where * matches any characters
isthmus: watcher.yaml:14: routing.services[0]: unknown field "ordr": did you mean "order"?
isthmus: watcher.yaml:16: health.timeout: 9s: want more than 0 and at most the interval, 5s
`, stderr)
}

// waitForReloads waits until the watcher has read its configuration so many times.
func (s site) waitForReloads(t *testing.T, least float64) {
	t.Helper()
	wait.For(t, func(try wait.Try) {
		response, err := http.Get("http://127.0.0.1:" + s.http + "/metrics")
		require.NoError(try, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		_, after, _ := strings.Cut(string(text), "\nisthmus_config_reloads_total{outcome=\"ok\"} ")
		value, _, _ := strings.Cut(after, "\n")
		times, _ := strconv.ParseFloat(value, 64)
		require.NoError(try, err)
		require.GreaterOrEqual(try, times, least)
	})
}

// process is the program while it lives.
type process struct {
	cmd    *exec.Cmd
	stderr *bytes.Buffer
	ended  chan error
}

// start runs the binary until end or the end of the test.
func (s site) start(t *testing.T, args ...string) process {
	t.Helper()
	return s.startWithStdin(t, "", args...)
}

// startWithStdin is begin with a text on the standard input.
func (s site) startWithStdin(t *testing.T, stdin string, args ...string) process {
	t.Helper()
	p := process{cmd: program(t.Context(), s.dir, args...), stderr: new(bytes.Buffer), ended: make(chan error, 1)}
	p.cmd.Stdin, p.cmd.Stderr = strings.NewReader(stdin), p.stderr
	require.NoError(t, p.cmd.Start())
	go func() { p.ended <- p.cmd.Wait() }()
	t.Cleanup(func() { _ = p.cmd.Process.Kill() })
	return p
}

// stop ends it as Kubernetes does, and wants exit code 0.
func (p process) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	select {
	case err := <-p.ended:
		require.NoError(t, err, p.stderr.String())
	case <-time.After(20 * time.Second):
		t.Fatal("the program did not end")
	}
}

// TestWatchLifecycle starts a watcher, asks it, and ends it.
func TestWatchLifecycle(t *testing.T) {
	s := newSite(t)
	p := s.start(t, "watch", "--log-level", "debug")
	url := "http://127.0.0.1:" + s.http
	wait.For(t, func(try wait.Try) {
		response, err := http.Get(url + "/readyz")
		require.NoError(try, err)
		defer response.Body.Close()
		require.Equal(try, http.StatusOK, response.StatusCode)
	})

	code, stdout, stderr := run(t, s.dir, "status", "--addr", url)
	require.Zero(t, code, stderr)
	require.Regexp(t, `^1 cluster, no remote clusters yet; no DNS agent is connected.*\nnote: .*\n  .*\n\nw-0.west of prod`, stdout)
	require.Contains(t, stdout, "\ncertificate: until ")
	response, err := http.Get(url + "/metrics")
	require.NoError(t, err)
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Regexp(t, `(?m)^isthmus_certificate_expiry_timestamp_seconds [0-9.e+]+$`, string(metrics))
	require.Regexp(t, `(?m)^isthmus_certificate_renewal_timestamp_seconds [0-9.e+]+$`, string(metrics))
	require.Contains(t, stdout, "ready: true, leader: true")
	code, stdout, stderr = run(t, s.dir, "list", "--addr", url)
	require.Zero(t, code, stderr)
	require.Equal(t, "NAMESPACE  NAME  west\nb          a     1/1\n\nnot encrypted: b/a in west\n", stdout)
	code, stdout, stderr = run(t, s.dir, "explain", "a.b.global", "--addr", url)
	require.Zero(t, code, stderr)
	require.Regexp(t, `^a\.b for clients in west \(us-west1/us-west1-a\) is served by west\.\n`, stdout)
	require.True(t, strings.HasSuffix(stdout, "run `isthmus failover check a.b.global --addr "+url+"`.\n"), stdout)
	require.NotContains(t, stdout, "no working standby")
	require.Regexp(t, `(?m)^west +in +100% +0 own +1 +1/1 +gateway +unknown +- +fresh +[0-9a-z]+ +nearest available$`, stdout)
	code, _, stderr = run(t, s.dir, "explain", "c.b", "--addr", url)
	require.Equal(t, 1, code)
	require.Contains(t, stderr, "no cluster exports it")
	require.NotContains(t, stderr, "404")
	code, _, stderr = run(t, s.dir, "explain", "a", "--addr", url)
	require.Equal(t, exitUsage, code)
	require.Equal(t, "isthmus: name \"a\": want NAME.NAMESPACE, with or without a zone, or an alias\n", stderr)
	code, stdout, stderr = run(t, s.dir, "explain", "a", "-n", "b", "--addr", url)
	require.Zero(t, code, stderr)
	require.Contains(t, stdout, "a.b for clients in west")
	code, stdout, _ = run(t, s.dir, "list", "--addr", url, "-n", "none", "-o", "json")
	require.Zero(t, code)
	require.Equal(t, "[]\n", stdout)
	p.stop(t)
	require.Contains(t, p.stderr.String(), `"msg":"part committed"`)
	for line := range strings.Lines(p.stderr.String()) {
		require.LessOrEqual(t, strings.Count(line, `"cluster":`), 1, "one of them is lost to whoever reads JSON: %s", line)
	}
}

// TestUnreachableServiceAndSeed: a Service without a gateway is marked with the remedy wherever
// one looks, in its own cluster, too; and so is a seed that leads to nobody. A gateway at
// another port is no problem.
func TestUnreachableServiceAndSeed(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	s := newSite(t)
	s.write(t, "watcher.yaml", strings.Replace(s.config(), "gossip: {", "gossip: {join: [127.0.0.1:"+freeport.Port(t)+"], ", 1))
	const text = "---\napiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: shop, annotations: {isthmus.dev/export: \"true\"%s}}\nspec: {clusterIP: 10.0.0.2, ports: [{port: 80}]}\n"
	const slice = "---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: lonely, namespace: shop, labels: {kubernetes.io/service-name: lonely}}\n" +
		"addressType: IPv4\nports: [{port: 80}]\nendpoints: [{addresses: [10.1.0.1]}]\n"
	s.write(t, "west/shop.yaml", fmt.Sprintf(text, "lonely", "")+fmt.Sprintf(text, "ported", ", isthmus.dev/gateway: \"192.0.2.1:15443\"")+slice)
	const remedy = "add a load balancer, an Ingress or Gateway, annotation isthmus.dev/gateway, or gateway set \"default\" in watcher.yaml"
	const lonely = "other clusters can't reach it, it has no gateway: " + remedy
	code, _, stderr := run(t, s.dir, "check", "-c", "watcher.yaml")
	require.Equal(t, 1, code)
	require.Regexp(t, "^isthmus: west/shop.yaml:2: Service shop/lonely: other clusters can't reach it, it has no gateway: .*"+remedy+"\n$", stderr)

	p := s.start(t, "watch")
	url := "http://127.0.0.1:" + s.http
	var stdout string
	wait.For(t, func(try wait.Try) {
		code, stdout, _ = run(t, s.dir, "status", "--addr", url)
		require.Contains(try, stdout, "lonely")
		require.Contains(try, stdout, "seed 127.0.0.1")
		require.Contains(try, stdout, "ready: true")
	})
	require.Equal(t, 1, code)
	require.Regexp(t, `^seed 127\.0\.0\.1:\d+ is unreachable \(.*refused\), and 1 more problem\n  if this address is obsolete, `, stdout)
	require.Contains(t, stdout, "\n1 service of west has no gateway, remote clusters can't reach shop/lonely\n  "+remedy+"\n")

	_, stdout, _ = run(t, s.dir, "list", "--addr", url, "-n", "shop")
	require.Equal(t, "NAMESPACE  NAME    west\nshop       lonely  1/1*\nshop       ported  1/1\n\nnot encrypted: shop/ported in west\n\n* shop/lonely in west: "+lonely+"\n", stdout)
	_, stdout, _ = run(t, s.dir, "explain", "lonely.shop", "--addr", url)
	require.Contains(t, stdout, "\n\nwest: "+lonely+"\n")
	require.Contains(t, stdout, "lonely.shop for clients in west (us-west1/us-west1-a) is served by west.\n")
	p.stop(t)
	require.Contains(t, p.stderr.String(), "other clusters can't reach it, it has no gateway")
}

// TestRunServesDNS runs both halves in one process and asks over DNS.
func TestRunServesDNS(t *testing.T) {
	s := newSite(t)
	port := freeport.Port(t)
	s.write(t, "west/slice.yaml", `apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: a-1, namespace: b, labels: {kubernetes.io/service-name: a}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.1.0.1], conditions: {ready: true}}]
`)
	metrics := freeport.Addr(t)
	s.write(t, "Corefile", fmt.Sprintf(`global:%s {
  bind 127.0.0.1
  prometheus %s
  isthmus {
    watcher 127.0.0.1:%s
    tls pki/west-agent.crt pki/west-agent.key pki/ca.crt
    snapshot agent
  }
}
`, port, metrics, s.gossip))
	p := s.start(t, "run", "-c", "watcher.yaml", "--conf", "Corefile", "--quiet")
	query := new(mdns.Msg)
	query.SetQuestion("a.b.global.", mdns.TypeA)
	var answer *mdns.Msg
	wait.For(t, func(try wait.Try) {
		client := mdns.Client{Net: "tcp", Timeout: time.Second}
		var err error
		answer, _, err = client.Exchange(query, "127.0.0.1:"+port)
		require.NoError(try, err)
		require.Len(try, answer.Answer, 1)
	})
	require.Equal(t, "10.0.0.1", answer.Answer[0].(*mdns.A).A.String())
	response, err := http.Get("http://" + metrics + "/metrics")
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Regexp(t, `(?m)^coredns_isthmus_certificate_expiry_timestamp_seconds [0-9.e+]+$`, string(text))
	require.Regexp(t, `(?m)^coredns_isthmus_certificate_renewal_timestamp_seconds [0-9.e+]+$`, string(text))
	p.stop(t)
}

// TestSignals: of those that CoreDNS outlives none ends an agent, and a reload
// has the Corefile that came by the standard input.
func TestSignals(t *testing.T) {
	port := freeport.Port(t)
	text := fmt.Sprintf(".:%s {\n  bind 127.0.0.1\n  hosts {\n    192.0.2.1 a.example\n  }\n}\n", port)
	for name, args := range map[string][]string{
		"dns": {"dns", "--conf", "stdin"},
		"run": {"run", "--conf", "stdin"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			p := s.startWithStdin(t, text, args...)
			answered := func(try wait.Try) {
				client := mdns.Client{Net: "tcp", Timeout: time.Second}
				answer, _, err := client.Exchange(new(mdns.Msg).SetQuestion("a.example.", mdns.TypeA), "127.0.0.1:"+port)
				require.NoError(try, err)
				require.Len(try, answer.Answer, 1)
			}
			wait.For(t, answered)
			if name == "run" {
				s.waitForReloads(t, 1) // at the start
			}
			for _, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGHUP} {
				require.NoError(t, p.cmd.Process.Signal(signal))
				wait.For(t, answered, "%v", signal)
			}
			if name == "run" { // SIGHUP asks the watcher in it
				s.waitForReloads(t, 2)
			}
			p.stop(t)
		})
	}
}

// TestRetireEscapesUID: an attacker with a cluster's key chooses the uid that the
// question before a retirement shows. It must not steer the terminal.
func TestRetireEscapesUID(t *testing.T) {
	terminal, err := os.Open(os.DevNull) // passes for one
	require.NoError(t, err)
	defer terminal.Close()
	var out strings.Builder
	r := retireOptions{cluster: "west"}
	require.ErrorContains(t, r.confirm(terminal, &out, &replica.Retired{UID: "\x1b[2Jx\n", Services: 7}), "add --yes")
	require.Contains(t, out.String(), `west (uid "\x1b[2Jx\n", epoch 0) has 7 records.`)
}
