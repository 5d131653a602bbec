// Package process tests the binary as operators use it: real watchers and agents that are stopped, killed, restarted
// with lost state, given invalid configuration, and contacted by untrusted peers.
package process

import (
	"testing"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

// everywhere is exported by all clusters, eastOnly by east.
var (
	everywhere = cluster.Service{Namespace: "shop", Name: "user", Ready: 2}
	eastOnly   = cluster.Service{Namespace: "shop", Name: "stock", Ready: 3}
)

// clusters starts clusters that all export everywhere, and east eastOnly too.
func clusters(t *testing.T, names ...string) *cluster.Set {
	t.Helper()
	s := cluster.New(t, names...)
	for _, c := range s.Clusters {
		c.Export(everywhere)
		if c.Name == "east" {
			c.Export(eastOnly)
		}
	}
	s.Start()
	return s
}

// expected are queries to west and their correct answers while no service changes.
func expected(s *cluster.Set) []cluster.Expect {
	west := s.Clusters[0]
	expect := func(name, rrtype string, right ...string) cluster.Expect {
		return cluster.Expect{Query: cluster.Query{Name: name, Type: rrtype}, Right: right}
	}
	list := []cluster.Expect{
		expect("user.shop.global.", "A", west.ClusterIP("user")),
		expect("user.shop.global.", "AAAA", "NODATA"),
		expect("shop.global.", "A", "NODATA"),
		expect("nothing.shop.global.", "A", "NXDOMAIN"),
		{Query: cluster.Query{Name: "user.shop.global.", Type: "A", Plain: true}, Right: []string{west.ClusterIP("user")}},
	}
	for _, c := range s.Clusters[1:] {
		list = append(list,
			expect(c.Name+".user.shop.global.", "A", c.Gateway),
			expect(c.Name+".nothing.shop.global.", "A", "NXDOMAIN"))
		if c.Name == "east" {
			list = append(list,
				expect("stock.shop.global.", "A", c.Gateway),
				expect("east.stock.shop.global.", "A", c.Gateway),
				expect("stock.shop.global.", "SRV", "3 65535 8080 east.stock.shop.global."),
				expect("west.stock.shop.global.", "A", "NXDOMAIN"))
		}
	}
	return list
}

// waitTimeout bounds waits for processes and sockets. pause is the polling interval.
const (
	waitTimeout = 30 * time.Second
	pause       = 10 * time.Millisecond
)
