package isthmus_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"

	"github.com/coredns/coredns/plugin/test"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/plugin/isthmus"
)

// writer drops replies. Like a server's, and unlike a recorder, it doesn't allocate.
type writer struct {
	test.ResponseWriter
	msg *dns.Msg
}

var client net.Addr = &net.UDPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 4000}

func (*writer) RemoteAddr() net.Addr { return client }

func (w *writer) WriteMsg(m *dns.Msg) error {
	w.msg = m
	return nil
}

// large serves the demo's table and 100,000 services in ten clusters.
func large(tb testing.TB) *isthmus.Isthmus {
	w := demo(tb)
	w.gates.Store(&discovery.GatewayStates{Virtual: map[discovery.Key][]netip.Addr{"apollo-configservice.apollo": addresses("10.1.0.99")}})
	for c := range 10 {
		services := make([]*discovery.Service, 10_000)
		for i := range services {
			services[i] = service(fmt.Sprintf("svc%d-%d.ns%d", c%2, i, i%100), 2, 2)
		}
		name := fmt.Sprint("large", c)
		w.table.Apply(name, discovery.Update{
			Cluster: cluster(name, east, gateway(1, fmt.Sprint("192.0.2.", c+1))), Whole: true, Services: services,
		}, discovery.Version{Epoch: 1, Seq: 1})
	}
	p, _ := isthmus.Serve(tb, w, "isthmus global {\n watcher a\n insecure\n}", rand.Uint64)
	return p
}

// benchmarks are questions and how many allocations they may cost. What applications ask
// often costs one, the reply.
var benchmarks = []struct {
	name, question string
	allocs         float64
}{
	{"A/own", "user-service.production.global. A", 1},
	{"A/remote", "payment-service.production.global. A", 1},
	{"A/virtual", "apollo-configservice.apollo.global. A", 1},
	{"A/5of10", "svc0-42.ns42.global. A", 1},
	{"A/case", "Payment-Service.production.global. A", 2},
	{"A/alias", "users.global. A", 1},
	{"AAAA", "user-service.production.global. AAAA", 1},
	{"AAAA/nodata", "payment-service.production.global. AAAA", 1},
	{"nxdomain", "nobody.production.global. A", 1},
	{"cluster", "east.payment-service.production.global. A", 1},
	{"HTTPS/nodata", "user-service.production.global. HTTPS", 1},
	{"SRV/2", "_http._tcp.payment-service.production.global. SRV", 1},
	{"SRV/3", "user-service.production.global. SRV", 2}, // and an IPv6 address
	{"SRV/5", "_http._tcp.svc0-42.ns42.global. SRV", 3},
	{"zone", "us-east1-b.pin._zone.payment-service.production.global. A", 22},
}

func BenchmarkServeDNS(b *testing.B) {
	p := large(b)
	for _, bc := range benchmarks {
		b.Run(bc.name, func(b *testing.B) {
			w, req, ctx := &writer{}, query(bc.question), context.Background()
			b.ReportAllocs()
			for b.Loop() {
				if _, err := p.ServeDNS(ctx, w, req); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkServeDNSSpread asks for all services in turn, so that neither the table nor what
// was built for it stays in the processor's cache.
func BenchmarkServeDNSSpread(b *testing.B) {
	p := large(b)
	var reqs []*dns.Msg
	for i := range 10_000 {
		reqs = append(reqs, query(fmt.Sprintf("svc%d-%d.ns%d.global. A", i%2, i, i%100)))
	}
	w, ctx, i := &writer{}, context.Background(), 0
	for _, req := range reqs { // the first query makes the decision
		if _, err := p.ServeDNS(ctx, w, req); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := p.ServeDNS(ctx, w, reqs[i]); err != nil {
			b.Fatal(err)
		}
		if i++; i == len(reqs) {
			i = 0
		}
	}
}

func TestAllocs(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	p := large(t)
	for _, bc := range benchmarks {
		t.Run(bc.name, func(t *testing.T) {
			w, req, ctx := &writer{}, query(bc.question), context.Background()
			allocs := testing.AllocsPerRun(200, func() {
				_, _ = p.ServeDNS(ctx, w, req)
			})
			require.NotNil(t, w.msg)
			require.LessOrEqual(t, allocs, bc.allocs)
		})
	}
}

// All other queries wait for the names that Answers reports.
func TestAnswersInline(t *testing.T) {
	p := demo(t).serveZones("global 10.0.0.0/8", "mcs clusterset.local").handler
	for name, want := range map[string]bool{
		"user-service.production.global.": true, "users.global.": true, "x.y.global.": true, "x.y.example.": false,
		"_why.user-service.production.global.": false, "east.gateway.global.": false,
		"orders.production.svc.clusterset.local.": false, "1.0.1.10.in-addr.arpa.": false,
	} {
		require.Equal(t, want, p.Answers(name), name)
	}
}
