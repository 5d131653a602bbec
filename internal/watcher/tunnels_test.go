package watcher

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
)

type sliced struct {
	objects
	slices []*discoveryv1.EndpointSlice
}

func (s sliced) Slices(service discovery.Key) []*discoveryv1.EndpointSlice {
	if service != "isthmus-tunnel.isthmus" {
		return nil
	}
	return s.slices
}

// TestPodsOfTheTunnel: each is asked once, also if it has addresses of two families.
func TestPodsOfTheTunnel(t *testing.T) {
	slice := func(addresses ...string) *discoveryv1.EndpointSlice {
		s := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4, Ports: []discoveryv1.EndpointPort{
			{Name: new("tunnel"), Port: new(int32(7947))}, {Name: new("http"), Port: new(int32(8080))},
		}}
		for i, a := range addresses {
			if strings.Contains(a, ":") {
				s.AddressType = discoveryv1.AddressTypeIPv6
			}
			s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{
				Addresses:  []string{a},
				Conditions: discoveryv1.EndpointConditions{Ready: new(false), Serving: new(i < 2)}, // those that end are asked, too
			})
		}
		return s
	}
	v := &virtualIPs{namespace: "isthmus"}
	require.Nil(t, v.tunnels(), "no Kubernetes")
	v.local = sliced{}
	require.Equal(t, []netip.AddrPort{}, v.tunnels(), "no Pod")
	v.local = sliced{slices: []*discoveryv1.EndpointSlice{slice("10.0.0.1", "10.0.0.2", "10.0.0.3")}}
	require.Equal(t, []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:8080"), netip.MustParseAddrPort("10.0.0.2:8080")}, v.tunnels())
	v.local = sliced{slices: []*discoveryv1.EndpointSlice{slice("10.0.0.1", "10.0.0.2"), slice("fd00::1", "fd00::2")}}
	require.Len(t, v.tunnels(), 2)
}
