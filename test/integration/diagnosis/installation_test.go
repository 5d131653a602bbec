package diagnosis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/kubetest"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// installation has the two sites of a newcomer. A client in west uses web.shop, which east serves.
type installation struct {
	t          *testing.T
	west, east *site
	port       int    // of web.shop
	listenOn   string // the address of its server
	server     net.Listener
}

// site is one host. Its files are written when it starts, so that a scenario can change them first.
type site struct {
	t                 *testing.T
	name, dir         string
	host, machine     string // its own address, and that of its server
	resolver          string // the agent's address: only clients on loopback get virtual IPs
	files             map[string]string
	kube              *kubetest.Cluster // nil without Kubernetes
	watcher, agent    *cluster.Process
	isWatcherDisabled bool
	isAgentDisabled   bool

	env []string // of the watcher and the agent
}

// The checks are faster than by default, to keep the test short.
const watcherYAML = `clusterset: prod
cluster: %[1]s
uid: %[1]s-1
services: []
gossip: {listen: "%[2]s:7946", advertise: %[2]s, join: [%[3]s]}
tls: {cert: %[1]s-watcher.crt, key: %[1]s-watcher.key, ca: ca.crt}
health: {interval: 1s, timeout: 1s}
state: state
http: %[2]s:8080
`

const corefile = `global {
    root %[3]s
    bind %[4]s
    isthmus {
        watcher %[2]s
        tls %[1]s-agent.crt %[1]s-agent.key ca.crt
    }
}
`

// newInstallation prepares a correct one. Its number gives it addresses and a port of its own.
func newInstallation(t *testing.T, number int) *installation {
	authority := cluster.NewCA(t, "prod")

	newSite := func(name, network, remoteNetwork, loopback string) *site {
		s := &site{t: t, name: name, dir: t.TempDir(), host: fmt.Sprint(network, number), machine: fmt.Sprint(network, 100+number)}
		s.resolver = fmt.Sprint(loopback, number)
		s.files = map[string]string{
			"watcher.yaml": fmt.Sprintf(watcherYAML, name, s.host, fmt.Sprint(remoteNetwork, number)),
			"Corefile":     fmt.Sprintf(corefile, name, s.host, s.dir, s.resolver),
		}
		cluster.IssueAll(t, authority, "west", s.dir, "west-")
		cluster.IssueAll(t, authority, "east", s.dir, "east-")
		s.watcher = cluster.Program(t, s.dir, name+"-watcher", "", "watch", "-c", s.path("watcher.yaml"))
		s.agent = cluster.Program(t, s.dir, name+"-agent", "", "dns", "--conf", s.path("Corefile"))
		return s
	}

	in := &installation{t: t, port: 9000 + number}
	in.west = newSite("west", westNetwork, eastNetwork, "127.0.1.")
	in.east = newSite("east", eastNetwork, westNetwork, "127.0.2.")
	in.listenOn = in.east.machine
	in.east.edit("watcher.yaml", "services: []",
		fmt.Sprintf("services: [{name: web.shop, port: %d, addresses: [%s], check: tcp}]", in.port, in.east.machine))
	return in
}

func (s *site) path(file string) string { return filepath.Join(s.dir, file) }

// edit replaces a text wherever a file has it.
func (s *site) edit(file, from, to string) {
	require.Contains(s.t, s.files[file], from)
	s.files[file] = strings.ReplaceAll(s.files[file], from, to)
}

// rewrite replaces a file of a running site.
func (s *site) rewrite(file, text string) { cluster.WriteFile(s.t, s.dir, file, text) }

// get returns a page of the site's watcher.
func (s *site) get(try wait.Try, path string) string {
	body, _ := cluster.Fetch(try, "http://"+s.host+":8080"+path)
	return body
}

func (s *site) awaitMetric(line string) {
	wait.For(s.t, func(try wait.Try) { require.Contains(try, s.get(try, "/metrics"), "\n"+line+"\n") })
}

func (in *installation) nft(format string, args ...any) {
	cluster.Exec(in.t, need.Program(in.t, "nft"), fmt.Sprintf(format, args...))
}

func (s *site) addTunnel() {
	s.files["watcher.yaml"] += fmt.Sprintf("expose: tunnel\ntunnel: {listen: \"%s:7947\"}\n", s.host)
}

func (s *site) start() {
	for file, text := range s.files {
		cluster.WriteFile(s.t, s.dir, file, text)
	}
	if s.kube != nil {
		s.apply()
	}

	if !s.isWatcherDisabled {
		s.watcher.Launch(s.env...)
	}
	if !s.isAgentDisabled {
		s.agent.Launch(s.env...)
	}
}

func (in *installation) start() {
	in.server = listen(in.t, in.listenOn, in.port)
	in.east.start()
	in.west.start()
}

// listen starts a server that greets each client.
func listen(t *testing.T, address string, port int) net.Listener {
	l, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(port)))
	require.NoError(t, err)
	cluster.Greet(t, l, l.Addr().String())
	return l
}

// dial looks the name up at west's agent, and connects.
func (in *installation) dial() (net.Conn, error) {
	dialAgent := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, in.west.resolver+":53")
	}
	dialer := net.Dialer{Timeout: clientTimeout, Resolver: &net.Resolver{PreferGo: true, Dial: dialAgent}}
	return dialer.Dial("tcp4", fmt.Sprint("web.shop.global.:", in.port))
}

const clientTimeout = 5 * time.Second

// connect starts a client that gives up after two seconds, without waiting for that.
func (in *installation) connect() {
	conn, err := in.dial()
	require.NoError(in.t, err)
	time.AfterFunc(2*time.Second, func() { conn.Close() })
}

// request connects, and expects the greeting of east's server.
func (in *installation) request() error {
	conn, err := in.dial()
	if err != nil {
		return err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(clientTimeout))
	greeting, err := io.ReadAll(conn)
	if string(greeting) != in.server.Addr().String() {
		return errors.Join(fmt.Errorf("the greeting is %q", greeting), err)
	}
	return nil
}

// diagnose runs "check" or "status" as the manual says, and returns all output.
func (s *site) diagnose(command string) (output string, code int) {
	args := []string{"status", "--addr", s.host + ":8080"}
	if command == "check" {
		args = []string{"check", "-c", s.path("watcher.yaml"), "--conf", s.path("Corefile")}
	}

	result := cluster.Run(s.t, wait.Timeout, args...)
	return result.Stdout + result.Stderr, result.Code
}
