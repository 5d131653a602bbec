package isthmus_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/coredns/coredns/plugin/pkg/dnstest"
	"github.com/coredns/coredns/plugin/test"
	"github.com/coredns/coredns/request"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/plugin/isthmus"
)

// allKinds serves zones of all kinds, on the network of the cluster north.
func allKinds(tb testing.TB) (*world, *isthmus.Isthmus) {
	w := kindsWorld(tb)
	w.from("west", "flat")
	p, _ := isthmus.Serve(tb, w, "isthmus global example in-addr.arpa ip6.arpa {\n watcher a\n insecure\n mcs clusterset.local\n}", rand.Uint64)
	return w, p
}

// Whatever message arrives: nothing panics, and a reply is one to that message, can be
// packed, fits the client's buffer, and has an SOA record if it has no answer.
func FuzzServeDNS(f *testing.F) {
	for _, name := range []string{
		"user-service.production.global.", "_http._tcp.payment-service.production.global.", "us-west1-a.pin._zone.orders.production.global.",
		"x.prefer._region.users.global.", "_zone.users.global.", "_443._https.user-service.production.global.", "_why.users.global.",
		"_clusters.global.", "global.", "ns.dns.global.", "dns-version.global.", "orders-0.west.orders.production.global.", `a\.b.global.`,
		`\000.production.global.`, "7.100.51.198.in-addr.arpa.", "100.51.198.in-addr.arpa.", "7.8.b.d.0.1.0.0.2.ip6.arpa.", "north.gateway.global.",
		"svc.clusterset.local.", "_http._tcp.peers.data.svc.clusterset.local.", "10-7-0-3.north.peers.data.svc.clusterset.local.",
	} {
		for _, qtype := range []uint16{dns.TypeTXT, dns.TypeA, dns.TypeSRV, dns.TypeHTTPS, dns.TypeSVCB, dns.TypePTR} {
			packed, err := new(dns.Msg).SetQuestion(name, qtype).SetEdns0(512, true).Pack()
			require.NoError(f, err)
			f.Add(packed)
		}
	}
	w, p := allKinds(f)
	w.stale.Store(true)
	p.Next = test.NextHandler(dns.RcodeRefused, nil)
	f.Fuzz(func(t *testing.T, packet []byte) {
		req := new(dns.Msg)
		if req.Unpack(packet) != nil {
			t.Skip()
		}
		sent := req.Copy()
		w := dnstest.NewRecorder(&test.ResponseWriter{})
		rcode, err := p.ServeDNS(context.Background(), request.NewScrubWriter(req, w), req)
		require.NoError(t, err)
		if w.Msg == nil {
			require.Contains(t, []int{dns.RcodeRefused, dns.RcodeFormatError, dns.RcodeServerFailure, dns.RcodeNotImplemented}, rcode)
			return
		}
		require.Equal(t, w.Msg.Rcode, rcode)
		require.Equal(t, sent.Question, w.Msg.Question)
		require.Equal(t, sent.Id, w.Msg.Id)
		require.True(t, w.Msg.Response)
		for _, rr := range w.Msg.Answer {
			require.Equal(t, sent.Question[0].Name, rr.Header().Name)
		}
		if len(w.Msg.Answer) == 0 && !w.Msg.Truncated {
			require.Len(t, w.Msg.Ns, 1)
		}
		if sent.IsEdns0() == nil {
			require.Nil(t, w.Msg.IsEdns0())
		}
		packed, err := w.Msg.Pack()
		require.NoError(t, err)
		size := 512
		if opt := sent.IsEdns0(); opt != nil {
			size = max(size, int(opt.UDPSize()))
		}
		require.LessOrEqual(t, len(packed), size)
	})
}

// randomWorld has services, clusters and aliases of few and colliding words.
func randomWorld(t testing.TB, r *rand.Rand) *world {
	words := []string{"a", "b", "ns", "dns", "gateway", "dns-version", "pin", "443"}
	word := func() string { return words[r.IntN(len(words))] }
	w := newWorld(t)
	for i, name := range []string{"west", "a", "b", "gateway", "ns"} {
		c := cluster(name, "r/"+word())
		for range r.IntN(4) {
			g := gateway([]uint16{0, 443, 15443}[r.IntN(3)], fmt.Sprintf("192.0.2.%d", 1+r.IntN(250)))
			g.Weight = r.Uint32N(4)
			c.GatewaySets = []discovery.GatewaySet{{Name: discovery.DefaultGatewaySet, Gateways: append(c.GatewaysFor(&discovery.Service{}), g)}}
		}
		if i%2 == 1 {
			c.Network = "net"
		}
		services := map[discovery.Key]*discovery.Service{}
		for range r.IntN(6) {
			s := service(word()+"."+word(), r.Uint32N(3), 3, fmt.Sprintf("10.1.%d.1", 1+r.IntN(250)))
			s.Kind = discovery.Kind(1 + r.IntN(3))
			s.Ports = nil
			for range r.IntN(4) {
				s.Ports = append(s.Ports, discovery.Port{
					Name: []string{"https", "http", ""}[r.IntN(3)], Protocol: discovery.Protocol(1 + r.IntN(3)), Port: []uint16{80, 443, 8443}[r.IntN(3)],
				})
			}
			for range r.IntN(3) {
				s.Endpoints = append(s.Endpoints, discovery.Endpoint{
					Addr: netip.AddrFrom4([4]byte{10, 9, byte(i), byte(r.IntN(250))}), Hostname: word(), Zone: word(), Ready: r.IntN(2) == 0,
				})
			}
			for range r.IntN(3) {
				alias := "global"
				for range r.IntN(9) {
					alias = word() + "." + alias
				}
				s.Aliases = append(s.Aliases, alias)
			}
			services[s.Key()] = s
		}
		var list []*discovery.Service
		for _, s := range services {
			list = append(list, s)
		}
		w.publish(c, list...)
	}
	w.view.Store(&discovery.Viewer{Cluster: "west", Network: "net"})
	return w
}

// namesOf are all names that a table gives reason to, whether they exist or not.
func namesOf(table *discovery.Table) []string {
	names := []string{"global.", "ns.dns.global.", "dns-version.global.", "_clusters.global.", "deep.down.a.global.", "below.b.global."}
	below := func(host string) {
		names = append(names, host, "_why."+host, "x.pin._zone."+host, "a.b.prefer._region."+host)
		for _, proto := range []string{"_tcp", "_udp", "_sctp", "_https"} {
			for _, port := range []string{"_https", "_http", "_443", "_80", "_8443"} {
				names = append(names, port+"."+proto+"."+host)
			}
		}
	}
	table.Scan(func(e *discovery.Entry) bool {
		key := string(e.Key) + ".global."
		below(key)
		for _, c := range e.Candidates {
			below(c.Cluster + "." + key)
			for _, end := range c.Service.Endpoints {
				names = append(names, end.Hostname+"."+c.Cluster+"."+key)
			}
			for _, alias := range c.Service.Aliases {
				below(alias + ".")
			}
		}
		return true
	})
	return names
}

// A name that exists has no ancestor in its zone that doesn't: a resolver that is told so
// may deny everything below (RFC 8020 section 2). And every target of an answer exists.
func TestAncestorsExist(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	exists := map[bool]int{}
	for seed := range uint64(60) {
		w := randomWorld(t, rand.New(rand.NewPCG(seed, 1)))
		p, _ := isthmus.Serve(t, w, "isthmus global deep.down.a.global below.b.global {\n watcher a\n insecure\n}", rand.Uint64)
		ask := func(name string, qtype uint16) *dns.Msg {
			w := &writer{}
			_, err := p.ServeDNS(t.Context(), w, new(dns.Msg).SetQuestion(name, qtype))
			require.NoError(t, err)
			require.NotNil(t, w.msg, name)
			return w.msg
		}
		for _, name := range namesOf(w.table) {
			found := ask(name, dns.TypeMX).Rcode == dns.RcodeSuccess
			exists[found]++
			for _, qtype := range []uint16{dns.TypeA, dns.TypeTXT, dns.TypeSRV, dns.TypeHTTPS} {
				require.Equal(t, found, ask(name, qtype).Rcode == dns.RcodeSuccess, "seed %d: %s exists for one type only", seed, name)
			}
			if !found {
				continue
			}
			for i, end := dns.NextLabel(name, 0); !end && name != "global."; i, end = dns.NextLabel(name, i) {
				require.Equal(t, dns.RcodeSuccess, ask(name[i:], dns.TypeA).Rcode, "seed %d: %s exists, %s above it does not", seed, name, name[i:])
				if name[i:] == "global." {
					break
				}
			}
			for _, rr := range ask(name, dns.TypeSRV).Answer {
				require.Equal(t, dns.RcodeSuccess, ask(targetOf(rr), dns.TypeA).Rcode, "seed %d: target of %s", seed, name)
			}
		}
	}
	require.Greater(t, exists[true], 5000, "the tables show something")
	require.Greater(t, exists[false], 5000)
}

// Many ask for names of all kinds while everything that answers are made of changes. This
// is for the race detector. Besides, a service that is always there has always an address.
func TestQueriesWhileTheTableChanges(t *testing.T) {
	w, p := allKinds(t)
	var stop atomic.Bool
	var changes, asking sync.WaitGroup
	changes.Go(func() {
		for step := uint16(0); !stop.Load(); step++ {
			s := service("user-service.production", 1+uint32(step%3), 4)
			s.Ports = append(s.Ports, tcp("https", 443, 0), tcp("admin", 8000+step%2, 0))
			s.Counts = append(s.Counts, discovery.ZoneCount{Zone: "us-east1-c", Ready: uint32(step % 2), Total: 1})
			s.Aliases = []string{fmt.Sprint("alias-", step%2, ".global")}
			c := cluster("east", east, gateway(15443, "127.3.0.10"), gateway(15443+step%2, fmt.Sprint("127.3.0.", 11+step%3)), hostGateway("lb.example.net"))
			w.table.Apply("east", discovery.Update{Cluster: c, Services: []*discovery.Service{s}}, discovery.Version{Epoch: 2, Seq: uint64(step)})
			w.from("west", []string{"flat", ""}[step%2])
			w.resolve("east", "lb.example.net", fmt.Sprint("198.51.100.", step%3+1))
			w.stale.Store(step%2 == 0)
		}
	})
	names := []string{
		"user-service.production.global.", "User-Service.production.example.", "east.user-service.production.global.", "_https._tcp.user-service.production.global.",
		"us-east1-c.pin._zone.user-service.production.global.", "us-east1.prefer._region.east.user-service.production.global.",
		"_443._https.user-service.production.global.", "_why.user-service.production.global.", "alias-1.global.", "_https._tcp.alias-0.global.", "_clusters.global.",
		"user-service.production.svc.clusterset.local.", "_admin._tcp.user-service.production.svc.clusterset.local.", "peers.data.svc.clusterset.local.",
		"peer-0.north.peers.data.svc.clusterset.local.", "peer-0.north.peers.data.global.", "_http._tcp.peers.data.svc.clusterset.local.",
		"east.gateway.global.", "10.0.3.127.in-addr.arpa.", "3.127.in-addr.arpa.", "in-addr.arpa.", "no.such.global.",
	}
	types := []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeSRV, dns.TypeHTTPS, dns.TypeSVCB, dns.TypeTXT, dns.TypePTR, dns.TypeSOA, dns.TypeANY}
	for range 8 {
		asking.Go(func() {
			for i := range 4000 {
				name, qtype, w := names[i%len(names)], types[rand.IntN(len(types))], &writer{}
				_, err := p.ServeDNS(t.Context(), w, new(dns.Msg).SetQuestion(name, qtype))
				if !assert.NoError(t, err) || w.msg == nil {
					continue // SERVFAIL of a gateway's host name
				}
				_, err = w.msg.Pack()
				assert.NoError(t, err)
				if qtype == dns.TypeA && i%len(names) == 0 {
					assert.NotEmpty(t, w.msg.Answer)
				}
			}
		})
	}
	asking.Wait()
	stop.Store(true)
	changes.Wait()
}
