package isthmus_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	_ "github.com/coredns/coredns/plugin/bind"        // in the Corefiles of tests and README
	_ "github.com/coredns/coredns/plugin/cache"       // README
	_ "github.com/coredns/coredns/plugin/errors"      // README
	_ "github.com/coredns/coredns/plugin/forward"     // README
	_ "github.com/coredns/coredns/plugin/health"      // README
	_ "github.com/coredns/coredns/plugin/loadbalance" // README
	_ "github.com/coredns/coredns/plugin/metrics"     // README
	clog "github.com/coredns/coredns/plugin/pkg/log"
	_ "github.com/coredns/coredns/plugin/ready"  // README
	_ "github.com/coredns/coredns/plugin/reload" // README
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/isthmus-dns/isthmus/plugin/isthmus"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

func init() {
	// What one line of plugin.cfg does; where it stands in our own program.
	after := slices.Index(dnsserver.Directives, "hosts") + 1
	dnsserver.Directives = slices.Insert(dnsserver.Directives, after, "isthmus")
	dnsserver.Directives = slices.Insert(dnsserver.Directives, 0, "zones")
	caddy.RegisterPlugin("zones", caddy.Plugin{ServerType: "dns", Action: func(c *caddy.Controller) error {
		started = dnsserver.GetConfig(c)
		c.OnFinalShutdown(func() error { lameDuck(); return nil })
		return nil
	}})
	dnsserver.Quiet, caddy.Quiet = true, true
}

// started is the last server block that has the directive zones. LameDuck is called before it ends, as health waits then.
var (
	started  *dnsserver.Config
	lameDuck = func() {}
)

// zonesOfStanza are the zones of the stanza in that server block, as the cache plugin sees
// them.
func zonesOfStanza() []string {
	return started.Handler("isthmus").(*isthmus.Isthmus).CacheBypassZones()
}

func corefile(body string) caddy.Input {
	return caddy.CaddyfileInput{Filepath: "Corefile", Contents: []byte(body), ServerTypeName: "dns"}
}

// start runs CoreDNS in this process until the test ends. Its stanzas read from w.
func start(t *testing.T, w *world, body string) (*atomic.Pointer[caddy.Instance], *isthmus.Opened) {
	t.Helper()
	opened := isthmus.Connect(t, w, nil)
	i, err := caddy.Start(corefile(body))
	require.NoError(t, err)
	current := &atomic.Pointer[caddy.Instance]{}
	current.Store(i)
	t.Cleanup(func() {
		require.NoError(t, current.Load().Stop())
		require.Empty(t, current.Load().ShutdownCallbacks())
		require.Zero(t, opened.Running.Load())
	})
	return current, opened
}

func exchange(t *testing.T, network, addr string, m *dns.Msg) *dns.Msg {
	t.Helper()
	c := &dns.Client{Net: network, Timeout: wait.Timeout}
	got, _, err := c.Exchange(m, addr)
	require.NoError(t, err)
	return got
}

// logged takes CoreDNS's log for the time of a test.
func logged(t *testing.T) *logbuffer.Buffer {
	j := &logbuffer.Buffer{}
	clog.SetOutput(j)
	t.Cleanup(func() { clog.SetOutput(os.Stdout) })
	return j
}

func TestServer(t *testing.T) {
	w := demo(t)
	var forty []string
	for i := range 40 {
		forty = append(forty, fmt.Sprintf("192.0.2.%d", i+1))
	}
	w.publish(cluster("far", east, gateway(443, forty...)), service("big.big", 1, 1))
	i, _ := start(t, w, "global:0 clusterset.local:0 10.0.0.0/8:0 {\n bind 127.0.0.1\n isthmus {\n watcher a\n insecure\n mcs clusterset.local\n fallthrough 10.0.0.0/8\n }\n}\n")
	server := i.Load().Servers()[0]
	udp, tcp := server.LocalAddr().String(), server.Addr().String()
	for network, addr := range map[string]string{"udp": udp, "tcp": tcp} {
		m := exchange(t, network, addr, query("USER-service.production.global. A"))
		require.Equal(t, "USER-service.production.global.\t5\tIN\tA\t10.1.0.1", m.Answer[0].String())
		require.True(t, m.Authoritative)
		require.Nil(t, m.IsEdns0())
		require.Equal(t, dns.RcodeNameError, exchange(t, network, addr, query("x.y.global. A")).Rcode)
		require.Equal(t, []string{"ns.dns.global. 127.0.0.1"}, glue(exchange(t, network, addr, query("global. NS"))))
		require.Len(t, exchange(t, network, addr, query("user-service.production.svc.clusterset.local. A")).Answer, 1)
		require.Len(t, exchange(t, network, addr, query("1.0.1.10.in-addr.arpa. PTR")).Answer, 1)
		require.Equal(t, dns.RcodeServerFailure, exchange(t, network, addr, query("254.0.0.10.in-addr.arpa. PTR")).Rcode, "fell through without a next plugin")
	}
	for _, origin := range []string{"global.", "clusterset.local.", "10.in-addr.arpa."} {
		require.Equal(t, dns.RcodeRefused, exchange(t, "tcp", tcp, new(dns.Msg).SetAxfr(origin)).Rcode, origin)
	}
	require.True(t, exchange(t, "udp", udp, query("big.big.global. A")).Truncated)
	require.Len(t, exchange(t, "tcp", tcp, query("big.big.global. A")).Answer, 40)

	w.stale.Store(true)
	opt := exchange(t, "udp", udp, query("user-service.production.global. A").SetEdns0(1232, true)).IsEdns0()
	require.EqualValues(t, 1232, opt.UDPSize())
	require.True(t, opt.Do())
	require.Equal(t, dns.ExtendedErrorCodeStaleAnswer, opt.Option[0].(*dns.EDNS0_EDE).InfoCode)
}

// Reloads with changed and unchanged stanzas, and some that fail, under queries: none is
// lost or wrong, and the link stays.
func TestReload(t *testing.T) {
	port := freeport.Port(t)
	body := func(more string) string {
		return "global:" + port + " {\n bind 127.0.0.1\n isthmus {\n watcher a\n insecure\n" + more + " }\n}\n"
	}
	w := demo(t)
	i, opened := start(t, w, body(""))
	var stop atomic.Bool
	var queries atomic.Int64
	var g errgroup.Group
	for range 4 {
		g.Go(func() error {
			c := &dns.Client{Timeout: wait.Timeout}
			for !stop.Load() {
				m, _, err := c.Exchange(query("user-service.production.global. A"), net.JoinHostPort("127.0.0.1", port))
				if err != nil {
					return err
				}
				if len(m.Answer) != 1 || !strings.HasSuffix(m.Answer[0].String(), "10.1.0.1") {
					return fmt.Errorf("wrong answer: %v", m)
				}
				queries.Add(1)
			}
			return nil
		})
	}
	answered := func() {
		t.Helper()
		seen := queries.Load()
		wait.For(t, func(try wait.Try) { require.Greater(try, queries.Load(), seen+20) })
	}
	answered() // a reload while the first accept is still starting can hang in CoreDNS
	for _, more := range []string{"", " ttl 7\n", "", " ttl 8\n fallthrough\n"} {
		next, err := i.Load().Restart(corefile(body(more)))
		require.NoError(t, err)
		i.Store(next)
		answered()
	}
	busy, err := net.Listen("tcp", "127.0.0.1:0") // without SO_REUSEPORT, which CoreDNS sets
	require.NoError(t, err)
	defer busy.Close()
	_, taken, err := net.SplitHostPort(busy.Addr().String())
	require.NoError(t, err)
	for _, broken := range []string{
		body(" ttl x\n"),
		// starts its stanzas with other links, then finds its port busy
		strings.ReplaceAll(body("")+"example:"+taken, "watcher a", "watcher b") + " {\n bind 127.0.0.1\n isthmus {\n watcher c\n insecure\n }\n}\n",
	} {
		_, err := i.Load().Restart(corefile(broken))
		require.Error(t, err)
		answered()
	}
	wait.For(t, func(try wait.Try) { require.EqualValues(try, 1, opened.Running.Load()) }, "the links of the reload that failed end")
	require.Len(t, opened.Configs(), 3)
	next, err := i.Load().Restart(corefile(strings.ReplaceAll(body(""), "watcher a", "watcher d")))
	require.NoError(t, err)
	i.Store(next)
	answered()
	wait.For(t, func(try wait.Try) { require.EqualValues(try, 1, opened.Running.Load()) }, "the first link is unused")

	late := demo(t)
	view, watcher := late.view.Swap(nil), isthmus.Watcher(late)
	opened.Next.Store(&watcher)
	_, err = i.Load().Restart(corefile(strings.ReplaceAll(body(""), "watcher a", "watcher wrong")))
	require.ErrorContains(t, err, "no table from watcher wrong:7946")
	answered()
	w.stale.Store(true) // the old watcher is gone
	time.AfterFunc(50*time.Millisecond, func() { late.view.Store(view) })
	next, err = i.Load().Restart(corefile(strings.ReplaceAll(body(""), "watcher a", "watcher e")))
	require.NoError(t, err)
	i.Store(next)
	answered()
	stop.Store(true)
	require.NoError(t, g.Wait())
}

// The table follows the watchers for as long as queries are answered.
func TestLameDuck(t *testing.T) {
	running := int32(0)
	t.Cleanup(func() {
		lameDuck = func() {}
		require.EqualValues(t, 1, running)
	})
	_, opened := start(t, demo(t), "global:0 {\n zones\n bind 127.0.0.1\n isthmus {\n watcher a\n insecure\n }\n}\n")
	wait.For(t, func(try wait.Try) { require.EqualValues(try, 1, opened.Running.Load()) })
	lameDuck = func() {
		time.Sleep(10 * time.Millisecond) // a link that was told to stop has done so
		running = opened.Running.Load()
	}
}

// An error of the link names the stanza.
func TestLinkOpenError(t *testing.T) {
	isthmus.Connect(t, nil, errors.New("key west-agent.key: permission denied"))
	_, err := caddy.Start(corefile("global:0 {\n isthmus {\n watcher a\n insecure\n }\n}"))
	require.ErrorContains(t, err, "plugin/isthmus: Corefile:5 - Error during parsing: key west-agent.key: permission denied")
}
