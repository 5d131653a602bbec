package isthmus_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TestVirtualIP: clients get the virtual IP for names that stand for all clusters. Names of some
// clusters, and SRV records, route to gateways.
func TestVirtualIP(t *testing.T) {
	w := newWorld(t, "east us-east/x 1/1", "west us-west/a 0/4")
	virtual := func(mode discovery.VirtualIPs, addrs ...string) {
		view := *w.view.Load()
		view.VirtualIPs = mode
		w.view.Store(&view)
		w.gates.Store(&discovery.GatewayStates{Virtual: map[discovery.Key][]netip.Addr{"web.shop": addresses(addrs...)}})
	}
	s := w.serveZones("global 10.96.0.0/16", "mcs clusterset.local")
	virtual(discovery.VirtualIPsNeeded)
	require.Equal(t, "192.0.2.1", s.answer("web.shop.global A"), "there is none yet")
	virtual(discovery.VirtualIPsNeeded, "10.96.0.7", "fd00::7")
	gateways := map[string]string{
		"web.shop.global A":                "10.96.0.7",
		"web.shop.global AAAA":             "NODATA", // no gateway has IPv6
		"web.shop.svc.clusterset.local A":  "10.96.0.7",
		"east.web.shop.global A":           "192.0.2.1",
		"x.pin._zone.web.shop.global A":    "192.0.2.1",
		"x.prefer._zone.web.shop.global A": "192.0.2.1",
		"web.shop.global SRV":              "3 65535 443 east.web.shop.global.",
		"7.0.96.10.in-addr.arpa PTR":       "web.shop.global.",
	}
	s.requireAnswers(gateways, "needed")

	w.publish(cluster("east", "us-east/x", gateway(443, "192.0.2.1", "2001:db8::1")), service("web.shop", 1, 1, "10.1.0.1"))
	virtual(discovery.VirtualIPsNeeded, "10.96.0.7")
	s.requireAnswers(map[string]string{
		"web.shop.global A":         "10.96.0.7",
		"web.shop.global AAAA":      "NODATA", // nothing listens at port 80 of 2001:db8::1
		"east.web.shop.global AAAA": "2001:db8::1",
	}, "a cluster with IPv4 only")

	w.publish(cluster("west", "us-west/a"), service("web.shop", 4, 4, "10.2.0.1"))
	require.Equal(t, "10.2.0.1", s.answer("web.shop.global A"), "clients of the local cluster's Pods")
	virtual(discovery.VirtualIPsAlways)
	require.Equal(t, "NODATA", s.answer("web.shop.svc.clusterset.local SRV"), "the ports will be others")
	virtual(discovery.VirtualIPsAlways, "10.96.0.7")
	require.Equal(t, "10.96.0.7", s.answer("web.shop.global A"))
	require.Equal(t, "10.2.0.1", s.answer("west.web.shop.global A"))
	s.requireAnswers(map[string]string{
		"web.shop.svc.clusterset.local A":              "10.96.0.7",
		"web.shop.svc.clusterset.local SRV":            "0 100 80 web.shop.svc.clusterset.local.",
		"_http._tcp.web.shop.svc.clusterset.local SRV": "0 100 80 web.shop.svc.clusterset.local.",
	}, "the port that clients know")
	virtual(discovery.VirtualIPsNever, "10.96.0.7")
	require.Equal(t, "10.2.0.1", s.answer("web.shop.global A"))
}
