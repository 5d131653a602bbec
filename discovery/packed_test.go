package discovery_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/isthmus-dns/isthmus/discovery"
)

func oneOf[T any](t *rapid.T, values ...T) T { return rapid.SampledFrom(values).Draw(t, "value") }

// TestPackRoundTrip: whatever they share, and however few entries are kept.
func TestPackRoundTrip(t *testing.T) {
	v4, v6, mapped := netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("fd00::1"), netip.MustParseAddr("::ffff:10.96.0.1")
	rapid.Check(t, func(t *rapid.T) {
		table, want := discovery.NewTable(), map[string]discovery.Service{}
		table.LimitEntries(oneOf(t, 0, 3, 100))
		for range 30 {
			cluster, s := oneOf(t, "west", "east", "north"), service("shop", oneOf(t, "a", "b", "c"), oneOf[uint32](t, 0, 1))
			s.ClusterIPs = oneOf(t, []netip.Addr{v4}, nil, []netip.Addr{v6}, []netip.Addr{mapped}, []netip.Addr{v4, v6})
			s.ExportedAt, s.Aliases = oneOf[int64](t, 1_800_000_000, 0, -1, 1<<32), oneOf(t, nil, []string{"shop.example"})
			s.Gateways = oneOf(t, nil, []discovery.Gateway{{Port: 80}}, []discovery.Gateway{{Port: 81}})
			if place := cluster + " " + s.Name; oneOf(t, true, true, false) {
				want[place] = *s
				table.Apply(cluster, discovery.Update{Services: []*discovery.Service{s}}, discovery.Version{})
			} else {
				delete(want, place)
				table.Apply(cluster, discovery.Update{Removed: []discovery.Key{s.Key()}}, discovery.Version{})
			}
			found := 0
			table.Scan(func(e *discovery.Entry) bool {
				for _, c := range e.Candidates {
					require.Equal(t, want[c.Cluster+" "+c.Service.Name], *c.Service)
					found++
				}
				require.Equal(t, e.Candidates, table.Lookup(e.Key).Candidates)
				return true
			})
			require.Len(t, want, found)

			wantShapes, shapes := map[string]bool{}, map[string]bool{} // by gateways: whether a service is ready
			for place, s := range want {
				if key := fmt.Sprint(s.Gateways); strings.HasPrefix(place, cluster) {
					wantShapes[key] = wantShapes[key] || s.Ready() > 0
				}
			}
			for _, s := range table.Shapes(cluster) {
				key := fmt.Sprint(s.Service.Gateways)
				shapes[key] = shapes[key] || s.Ready
			}
			require.Equal(t, wantShapes, shapes)
		}
		table.Apply("west", discovery.Update{Whole: true}, discovery.Version{})
		require.Zero(t, table.Saved("west"))
	})
}

// TestEntriesAreLimited: a client that asks for all names does not make the table keep an entry of each.
func TestEntriesAreLimited(t *testing.T) {
	table := discovery.NewTable()
	table.LimitEntries(10)
	for i := range 200 {
		s := service("shop", fmt.Sprint("s", i%100), 1)
		table.Apply("east", discovery.Update{Services: []*discovery.Service{s}}, discovery.Version{})
		table.Lookup(s.Key()).SetMemo(t, true)
	}
	kept := 0
	table.Scan(func(e *discovery.Entry) bool {
		if e.Memo(t) != nil {
			kept++
		}
		return true
	})
	require.Equal(t, 10, kept)
}

// TestReadsBypassCache: a watcher looks at each name of the local cluster now and then.
func TestReadsBypassCache(t *testing.T) {
	table := discovery.NewTable()
	east, west := service("shop", "web", 1), service("shop", "web", 2, "www.example.com")
	put(table, "east", east)
	put(table, "west", west)

	require.Equal(t, west, table.Service("west", "web.shop"))
	require.Nil(t, table.Service("north", "web.shop"))
	require.Nil(t, table.Service("west", "db.shop"))
	visited := 0
	table.Visit([]discovery.Key{"db.shop", "web.shop", "web.shop"}, func(e *discovery.Entry) bool {
		visited++
		require.Equal(t, []discovery.Candidate{{Cluster: "east", Service: east}, {Cluster: "west", Service: west}}, e.Candidates)
		require.Nil(t, e.Memo(t))
		e.SetMemo(t, true)
		return true
	})
	require.Equal(t, 2, visited)
	require.Nil(t, table.Lookup("web.shop").Memo(t))
}

func TestLayout(t *testing.T) {
	changed := func(change func(*discovery.Service)) discovery.Update {
		s := service("shop", "web", 2)
		change(s)
		return discovery.Update{Services: []*discovery.Service{s}}
	}
	for _, tt := range []struct {
		name   string
		update discovery.Update
		grows  bool
	}{
		{"fewer Pods", changed(func(s *discovery.Service) { s.Counts[0].Ready = 1 }), false},
		{"no Pod", changed(func(s *discovery.Service) { s.Counts[0].Ready = 0 }), true},
		{"a port", changed(func(s *discovery.Service) { s.Ports = []discovery.Port{{Port: 80}} }), true},
		{"an address", changed(func(s *discovery.Service) { s.ClusterIPs = []netip.Addr{netip.IPv6Loopback()} }), true},
		{"a new service", changed(func(s *discovery.Service) { s.Name = "new" }), true},
		{"no service", discovery.Update{Whole: true}, true},
		{"the cluster's record", discovery.Update{Cluster: &discovery.Cluster{Name: "east", Drained: true}}, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			table := discovery.NewTable()
			put(table, "east", service("shop", "web", 2))
			before := table.Layout()
			table.Apply("east", tt.update, discovery.Version{})
			require.Equal(t, tt.grows, table.Layout() > before)
		})
	}
}
