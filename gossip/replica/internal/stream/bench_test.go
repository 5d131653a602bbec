package stream

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// BenchmarkOneFailure sends and applies the failure of one gateway, beside 100 clusters with few or many host names.
func BenchmarkOneFailure(b *testing.B) {
	for _, names := range []int{10, 1000} {
		b.Run(fmt.Sprint(names), func(b *testing.B) {
			hosts := map[string]discovery.GatewayHosts{}
			for c := range 100 {
				own := discovery.GatewayHosts{}
				for i := range names {
					own[fmt.Sprint("lb", i)] = []netip.Addr{deadAddress.Addr()}
				}
				hosts[fmt.Sprint("c", c)] = own
			}
			before, after := &discovery.GatewayStates{Hosts: hosts}, lostEast()
			after.Hosts = hosts

			for b.Loop() {
				for m := range gatewaysSince(after, before) {
					_, err := ApplyGateways(before, m, part.LimitsFor(1<<30))
					require.NoError(b, err)
				}
			}
		})
	}
}
