package gossip

import (
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/pkg/dial"
)

// onGossipPort parses IP addresses that are separated by spaces.
func onGossipPort(ips string) (all []netip.AddrPort) {
	for ip := range strings.FieldsSeq(ips) {
		all = append(all, netip.AddrPortFrom(netip.MustParseAddr(ip), 7946))
	}
	return all
}

// TestAddressesAreAnnounced: a member that has never resolved east's name learns all its addresses, and follows their changes.
func TestAddressesAreAnnounced(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		const advertised = "10.0.1.1:7946"
		var listed atomic.Value
		listed.Store("10.0.1.2 2001:db8::1 10.0.1.1")
		resolver := resolverFunc(func(string) (ips []netip.Addr, _ error) {
			for _, addr := range onGossipPort(listed.Load().(string)) {
				ips = append(ips, addr.Addr())
			}
			return ips, nil
		})
		book, join := &dial.Book{}, []string{firstAddr}
		east := Config{Name: "w0.east", Advertise: "east.example.net:7946", Join: join, Resolver: resolver}
		nodes := append(clusters(t, net, 1),
			net.run(t, net.listen(east.Name, advertised), east),
			net.start(t, Config{Name: "w0.west", Advertise: "10.0.2.1:7946", Join: join, Addresses: book}))
		defer stopAll(nodes)
		requireKnown := func(want string) {
			t.Helper()
			require.Equal(t, fmt.Sprint(onGossipPort(want)), fmt.Sprint(book.Addrs(east.Name, advertised)))
		}

		time.Sleep(time.Minute)
		requireKnown("10.0.1.1 2001:db8::1 10.0.1.2")

		listed.Store("10.0.1.1 10.0.1.3")
		time.Sleep(2 * time.Minute)
		requireKnown("10.0.1.1 2001:db8::1 10.0.1.2 10.0.1.3") // DNS may return a subset
		time.Sleep(7 * time.Minute)
		requireKnown("10.0.1.1 10.0.1.3")

		net.unplug(advertised)
		time.Sleep(10 * time.Minute)
		require.NotContains(t, nodes[2].names(), east.Name)
		requireKnown("10.0.1.1 10.0.1.3") // to rejoin
		require.Equal(t, "east", nodes[2].roster.lostAt(onGossipPort("10.0.1.3")))
	})
}

// TestMetadataSize: peers refuse a member with more than 64 bytes.
func TestMetadataSize(t *testing.T) {
	var many []netip.AddrPort
	for i := range maxSeedAddrs {
		many = append(many, onGossipPort(fmt.Sprintf("10.0.0.%d 2001:db8::%[1]d", i+1))...)
	}
	meta := *newOwnAddrs(many[0], many).meta.Load()
	require.LessOrEqual(t, len(meta), 64)
	require.Equal(t, onGossipPort("2001:db8::1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5 2001:db8::2"), decodeMeta(many[0], meta))
}

// TestNewAddressesReplaceOldOnes: addresses that DNS has dropped do not keep the room that new ones need.
func TestNewAddressesReplaceOldOnes(t *testing.T) {
	old := onGossipPort("10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5")
	own := newOwnAddrs(old[0], old)
	require.False(t, own.update(old[2:]), "a subset is no change")
	require.True(t, own.update(onGossipPort("10.0.0.9")))
	require.Equal(t, onGossipPort("10.0.0.3 10.0.0.4 10.0.0.5 10.0.0.9"), decodeMeta(old[0], *own.meta.Load()))
}

func TestHostileMetadata(t *testing.T) {
	meta := func(ips string) []byte { return encodeMeta(onGossipPort(ips)) }
	for name, tt := range map[string]struct {
		meta []byte
		want string
	}{
		"the dialer's machine": {meta("127.0.0.1 ::1 0.0.0.0 ::"), ""},
		"its link":             {meta("169.254.0.1 fe80::1"), ""},
		"no single host":       {meta("224.0.0.1 255.255.255.255 ff02::1"), ""},
		"IPv4 in IPv6":         {meta("::ffff:127.0.0.1 ::ffff:10.0.0.2"), ""},
		"repeated":             {meta("10.0.0.1 10.0.0.2 10.0.0.2"), "10.0.0.2"},
		"too many":             {meta("10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5 10.0.0.6"), "10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5"},
		"truncated":            {append(meta("10.0.0.2"), 4, 10, 0, 0), "10.0.0.2"},
		"of a later version":   {append([]byte{0, 2, 4, 4}, meta("10.0.0.2")...), "10.0.0.2"},
	} {
		t.Run(name, func(t *testing.T) {
			require.ElementsMatch(t, onGossipPort(tt.want), decodeMeta(netip.MustParseAddrPort(firstAddr), tt.meta))
		})
	}
}

func FuzzMetadata(f *testing.F) {
	f.Add(encodeMeta(onGossipPort("10.0.0.2 2001:db8::1 127.0.0.1")))
	f.Add([]byte{255, 1})
	f.Fuzz(func(t *testing.T, meta []byte) {
		advertised := netip.MustParseAddrPort(firstAddr)
		got := decodeMeta(advertised, meta)
		require.LessOrEqual(t, len(encodeMeta(got)), maxMeta)
		require.Equal(t, got, decodeMeta(advertised, encodeMeta(got)))
		for _, addr := range got {
			require.True(t, addr.Addr().IsGlobalUnicast(), addr)
		}
	})
}

// TestAddressesEndWithTheirMember: fake members cannot pile them up.
func TestAddressesEndWithTheirMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoster("w0.self")
		for i := range 10 * maxPerCluster {
			name := fmt.Sprintf("w%d.east", i)
			r.join(name, someAddr)
			r.setAlternates(name, onGossipPort("10.0.0.2"))
			r.leave(name)
			require.False(t, r.addresses(name).Gone)
			time.Sleep(deadRetention)
			require.True(t, r.addresses(name).Gone)
		}
		require.Len(t, r.alternates, maxPerCluster)

		time.Sleep(lostRetention)
		r.sampleLost(1)
		require.Empty(t, r.alternates)
	})
}
