package clusterdns

import (
	"crypto/rand"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/test/lib/fakekube"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
)

// The addresses of the cluster's DNS and of the agents in these tests.
const clusterIP, agentsIP = "127.0.0.1", "127.0.0.2"

// server is a DNS server that says the same to all, until that is changed.
type server struct {
	says atomic.Pointer[func(m *dns.Msg)]
}

func serve(t *testing.T, address string, says func(*dns.Msg)) *server {
	t.Helper()
	s := &server{}
	s.says.Store(&says)
	conn, err := net.ListenPacket("udp", address)
	require.NoError(t, err)
	running := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, r *dns.Msg) {
		m := new(dns.Msg).SetReply(r)
		(*s.says.Load())(m)
		_ = w.WriteMsg(m)
	})}
	go func() { _ = running.ActivateAndServe() }()
	t.Cleanup(func() { _ = running.Shutdown() })
	return s
}

func (s *server) now(says func(*dns.Msg)) { s.says.Store(&says) }

func rcode(code int) func(*dns.Msg) { return func(m *dns.Msg) { m.Rcode = code } }

func soa(server string, serial uint32) func(*dns.Msg) {
	return func(m *dns.Msg) {
		zone := m.Question[0].Name
		m.Answer = []dns.RR{&dns.SOA{
			Hdr: dns.RR_Header{Name: zone, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: 5}, Ns: strings.ReplaceAll(server, "ZONE", zone), Mbox: "x.", Serial: serial, Minttl: 5,
		}}
	}
}

// What agents answer, fresh whatever the test's clock says, and as a cache keeps it.
var (
	agents = soa("ns.dns.ZONE", math.MaxInt32)
	cached = soa("ns.dns.ZONE", 1)
)

func resolv(t *testing.T, search string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "resolv.conf")
	require.NoError(t, os.WriteFile(file, []byte("search "+search+"\nnameserver "+clusterIP+"\noptions ndots:5\n"), 0o600))
	return file
}

const podSearch = "isthmus.svc.cluster.local svc.cluster.local cluster.local"

func service(name, address string) *corev1.Service {
	return &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "isthmus", Name: name, UID: "u"}, Spec: corev1.ServiceSpec{ClusterIP: address}}
}

func epoch(zones string) *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "isthmus", Name: kube.EpochName}, Data: map[string]string{"epoch": "7", Forwarded: zones}}
}

// TestForwardingLostAndRestored is a GitOps tool that restores the Corefile, with watchers that are replaced meanwhile.
func TestForwardingLostAndRestored(t *testing.T) {
	port := freeport.Port(t)
	cluster := serve(t, net.JoinHostPort(clusterIP, port), rcode(dns.RcodeNameError))
	serve(t, net.JoinHostPort(agentsIP, port), agents)
	file := resolv(t, podSearch)
	synctest.Test(t, func(t *testing.T) {
		client := fakekube.New(service("isthmus-dns", agentsIP), service("isthmus-watcher", ""), epoch(""))
		client.PrependReactor("create", "events", func(action clienttesting.Action) (bool, runtime.Object, error) {
			e := action.(clienttesting.CreateAction).GetObject().(*corev1.Event)
			e.Name = e.GenerateName + rand.Text() // as an API server does
			return false, nil, nil
		})
		registry := prometheus.NewRegistry()
		start := func(r prometheus.Registerer) *Checker {
			c := New(Config{
				Resolv: file, Port: port, Zones: []string{"global", "mesh.example"}, Client: client, Namespace: "isthmus", Watcher: "w-0", Node: "n1",
				Logger: slog.New(slog.DiscardHandler), Registerer: r,
			})
			require.NotNil(t, c)
			go func() { _ = c.Run(t.Context()) }()
			return c
		}
		hurting := func() float64 {
			all, err := registry.Gather()
			require.NoError(t, err)
			require.Equal(t, "isthmus_cluster_dns_faults", all[0].GetName())
			return all[0].GetMetric()[0].GetGauge().GetValue()
		}
		events := func() (reasons []string) {
			all, err := client.CoreV1().Events("isthmus").List(t.Context(), metav1.ListOptions{})
			require.NoError(t, err)
			for _, e := range all.Items {
				require.Equal(t, "isthmus-watcher", e.InvolvedObject.Name)
				reasons = append(reasons, e.Reason)
			}
			return reasons
		}

		first := start(nil)
		time.Sleep(settleTime + 2*time.Minute)
		require.Len(t, first.Findings(), 2, "one for each zone")
		require.Equal(t, finding.Finding{
			Code: "NamesNotFound", Severity: finding.Note,
			Text: "Pods can't resolve names in global on node n1, because the cluster DNS does not forward to the agents (127.0.0.1 says NXDOMAIN)",
			Remedy: "run `isthmus connect` again if it installed this cluster. Otherwise make CoreDNS, and NodeLocal DNSCache if you use it, " +
				"forward global to 127.0.0.2 (deploy/README.md, \"Configure DNS forwarding\")",
		}, first.Findings()[0], "only a note until forwarding is set up")
		require.Empty(t, events())

		cluster.now(agents)
		time.Sleep(2 * time.Minute)
		require.Empty(t, first.Findings())
		stored, err := client.CoreV1().ConfigMaps("isthmus").Get(t.Context(), kube.EpochName, metav1.GetOptions{})
		require.NoError(t, err)
		require.Equal(t, map[string]string{"epoch": "7", "forwarded": "global mesh.example"}, stored.Data)

		cluster.now(soa("a0.nic.example.", 5)) // the zone of the Internet
		next := start(registry)
		time.Sleep(15 * time.Second)
		require.Empty(t, next.Findings(), "one packet may be lost")
		time.Sleep(time.Minute)
		require.Len(t, next.Findings(), 2)
		require.Equal(t, finding.Problem, next.Findings()[0].Severity, "it has worked before, as another watcher has noted")
		require.Contains(t, next.Findings()[0].Text, "(127.0.0.1 says that the zone is that of a0.nic.example.)")
		require.EqualValues(t, 2, hurting())
		require.Equal(t, []string{"NamesNotFound", "NamesNotFound"}, events()[:2])

		cluster.now(agents)
		time.Sleep(2 * time.Minute)
		require.Empty(t, next.Findings())
		require.Zero(t, hurting())
		require.Contains(t, events(), "NamesFound")
	})
}

// TestRepairIsNoticedAtOnce: status must not advise running `isthmus connect` right after it has configured the forwarding.
func TestRepairIsNoticedAtOnce(t *testing.T) {
	port := freeport.Port(t)
	cluster := serve(t, net.JoinHostPort(clusterIP, port), agents)
	serve(t, net.JoinHostPort(agentsIP, port), agents)
	file := resolv(t, podSearch)
	synctest.Test(t, func(t *testing.T) {
		client := fakekube.New(service("isthmus-dns", agentsIP), epoch(""))
		c := New(Config{Resolv: file, Port: port, Zones: []string{"global"}, Client: client, Namespace: "isthmus", Logger: slog.New(slog.DiscardHandler)})
		go func() { _ = c.Run(t.Context()) }()
		time.Sleep(settleTime) // until then, a zone that was never forwarded is not queried
		for range 5 {          // a check may be due by chance
			cluster.now(rcode(dns.RcodeNameError))
			time.Sleep(3 * time.Minute)
			require.Len(t, c.Findings(), 1)

			cluster.now(agents)
			time.Sleep(3 * time.Second)
			require.Empty(t, c.Findings())
		}

		var queries atomic.Int32
		cluster.now(func(m *dns.Msg) {
			queries.Add(1)
			m.Rcode = dns.RcodeNameError
		})
		time.Sleep(20 * time.Minute)
		queries.Store(0)
		time.Sleep(10 * time.Minute)
		require.Less(t, queries.Load(), int32(30), "a zone that is never forwarded is queried about once a minute")
	})
}

// TestFaultCauses: each is told with what mends it.
func TestFaultCauses(t *testing.T) {
	refuses := rcode(dns.RcodeRefused)
	for name, tt := range map[string]struct {
		cluster, agents func(*dns.Msg)
		noService       bool
		text, remedy    string
		harmless        bool
	}{
		"all is well":                {cluster: agents, agents: agents},
		"agents are not ready":       {rcode(dns.RcodeServerFailure), rcode(dns.RcodeServerFailure), false, "no agent responds (127.0.0.2 says SERVFAIL)", "get pods", false},
		"no agent runs":              {rcode(dns.RcodeServerFailure), nil, false, "no agent responds (127.0.0.2: ", "get pods", false},
		"block with an old address":  {rcode(dns.RcodeServerFailure), agents, false, "does not forward to the agents (127.0.0.1 says SERVFAIL)", "forward global to 127.0.0.2", false},
		"agents lack the zone":       {refuses, refuses, false, "the agents do not serve this zone", "source.kubernetes.zones", false},
		"agents are the main DNS":    {refuses, nil, true, "does not forward to the agents (127.0.0.1 says REFUSED)", "forward global to the agents", false},
		"no name server":             {nil, agents, false, "the cluster DNS does not respond (127.0.0.1: ", "k8s-app=kube-dns", false},
		"a cache of an hour":         {cached, agents, false, "a cache keeps names of global for longer than their TTL", "serve_stale", true},
		"the clock is wrong":         {cluster: cached, agents: cached},
		"a cache, and no agents":     {cluster: cached, agents: rcode(dns.RcodeServerFailure)},
		"a cache that has the main":  {cluster: cached, noService: true},
		"the zone without a record":  {rcode(dns.RcodeSuccess), agents, false, "does not forward to the agents (127.0.0.1 says NOERROR)", "forward global to 127.0.0.2", false},
		"another cluster's zone":     {soa("ns.dns.example.", 5), agents, false, "the zone is that of ns.dns.example.", "isthmus connect", false},
		"the agents, in other words": {cluster: soa("NS.DNS.Global.", math.MaxInt32), agents: agents},
	} {
		t.Run(name, func(t *testing.T) {
			port := freeport.Port(t)
			for address, says := range map[string]func(*dns.Msg){clusterIP: tt.cluster, agentsIP: tt.agents} {
				if says != nil { // else the port is closed, which a machine says at once
					serve(t, net.JoinHostPort(address, port), says)
				}
			}
			client := fakekube.New(epoch("global"))
			if !tt.noService {
				client = fakekube.New(epoch("global"), service("isthmus-dns", agentsIP))
			}
			c := New(Config{Resolv: resolv(t, podSearch), Port: port, Zones: []string{"global"}, Client: client, Namespace: "isthmus", Logger: slog.New(slog.DiscardHandler)})
			for range failureThreshold {
				require.Empty(t, c.Findings())
				c.Look(t.Context())
			}
			if tt.text == "" {
				require.Empty(t, c.Findings())
				return
			}
			require.Len(t, c.Findings(), 1)
			require.Contains(t, c.Findings()[0].Text, tt.text)
			require.Contains(t, c.Findings()[0].Remedy, tt.remedy)
			require.Equal(t, tt.harmless, c.Findings()[0].Severity == finding.Note)
		})
	}
}

// TestServiceImports: their zone is looked at only while the cluster has them. CoreDNS may answer for it itself.
func TestServiceImports(t *testing.T) {
	port, has := freeport.Port(t), false
	cluster := serve(t, net.JoinHostPort(clusterIP, port), agents)
	serve(t, net.JoinHostPort(agentsIP, port), rcode(dns.RcodeRefused))
	client := fakekube.New(epoch(""), service("isthmus-dns", agentsIP))
	c := New(Config{Resolv: resolv(t, podSearch), Port: port, Client: client, Namespace: "isthmus", Logger: slog.New(slog.DiscardHandler), MCS: func() bool { return has }})
	for _, tt := range []struct {
		has    bool
		says   func(*dns.Msg)
		remedy string
	}{
		{false, rcode(dns.RcodeNameError), ""},
		{true, rcode(dns.RcodeNameError), "add `mcs clusterset.local`"},
		{true, cached, ""},
		{true, rcode(dns.RcodeNameError), "add `mcs clusterset.local`"},
		{false, rcode(dns.RcodeNameError), ""},
	} {
		has = tt.has
		cluster.now(tt.says)
		for range failureThreshold {
			c.Look(t.Context())
		}
		if tt.remedy == "" {
			require.Empty(t, c.Findings())
			continue
		}
		require.Len(t, c.Findings(), 1)
		require.Contains(t, c.Findings()[0].Remedy, tt.remedy)
	}
}

// TestOnlyInPods: elsewhere, the machine's name servers are none of our business.
func TestOnlyInPods(t *testing.T) {
	for name, file := range map[string]string{
		"a virtual machine":  resolv(t, "example.com"),
		"dnsPolicy: Default": resolv(t, "eu-west-1.compute.internal"),
		"no file":            filepath.Join(t.TempDir(), "resolv.conf"),
	} {
		t.Run(name, func(t *testing.T) {
			c := New(Config{Resolv: file, Zones: []string{"global"}})
			require.Nil(t, c)
			require.Empty(t, c.Findings())
		})
	}
}

func TestDeadForwardingTarget(t *testing.T) {
	port := freeport.Port(t)
	serve(t, net.JoinHostPort(clusterIP, port), func(m *dns.Msg) {
		if m.Question[0].Name == "global." {
			m.Id++ // so the client keeps waiting
		}
	})
	serve(t, net.JoinHostPort(agentsIP, port), agents)
	c := New(Config{
		Resolv: resolv(t, podSearch), Port: port, Client: fakekube.New(service("isthmus-dns", agentsIP)), Namespace: "isthmus",
	})

	got := c.check(t.Context(), &zone{name: "global"})
	require.Equal(t, finding.NamesNotFound, got.Code)
	require.Equal(t, finding.Problem, got.Severity)
	require.Contains(t, got.Remedy, "forward global to "+agentsIP)
}

func TestLastingFaultIsRepeated(t *testing.T) {
	port := freeport.Port(t)
	cluster := serve(t, net.JoinHostPort(clusterIP, port), rcode(dns.RcodeNameError))
	file := resolv(t, podSearch)
	synctest.Test(t, func(t *testing.T) {
		client := fakekube.New(service("isthmus-watcher", ""), epoch("global"))
		var warnings atomic.Int32
		client.PrependReactor("create", "events", func(action clienttesting.Action) (bool, runtime.Object, error) {
			if action.(clienttesting.CreateAction).GetObject().(*corev1.Event).Reason == "NamesNotFound" {
				warnings.Add(1)
			}
			return true, &corev1.Event{}, nil // without a name, so each repeat creates one
		})
		c := New(Config{
			Resolv: file, Port: port, Zones: []string{"global"}, Client: client,
			Namespace: "isthmus", Logger: slog.New(slog.DiscardHandler),
		})
		go func() { _ = c.Run(t.Context()) }()

		time.Sleep(70 * time.Minute)
		require.EqualValues(t, 3, warnings.Load())

		cluster.now(agents)
		time.Sleep(time.Hour)
		require.EqualValues(t, 3, warnings.Load())
	})
}
