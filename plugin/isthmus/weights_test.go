package isthmus_test

import (
	"testing"

	"github.com/isthmus-dns/isthmus/discovery"
)

func TestSRVWeightsAreShares(t *testing.T) {
	for name, tc := range map[string]struct {
		clusters []string
		want     string
	}{
		"a canary of 1%": {
			[]string{"east us-west/a 99/99", "north us-west/a 1/1"},
			"1 64879 443 east.web.shop.global., 1 655 443 north.web.shop.global.",
		},
		"a tier that spills": {
			[]string{"west us-west/a 1/10", "east us-west/b 3/3", "north us-east/a 5/5"},
			"0 13107 80 west.web.shop.global., 0 52428 443 east.web.shop.global., 3 5 443 north.web.shop.global.",
		},
		"large standbys": {
			[]string{"west us-west/a 1/1", "east us-east/a 3000/3000", "north us-east/a 1000/1000"},
			"0 65535 80 west.web.shop.global., 3 191 443 east.web.shop.global., 3 63 443 north.web.shop.global.",
		},
		"a share below 1 in 65535": {
			[]string{"east us-west/a 200000/200000", "north us-west/a 1/1"},
			"1 1 443 north.web.shop.global., 1 65534 443 east.web.shop.global.",
		},
	} {
		t.Run(name, func(t *testing.T) {
			newWorld(t, tc.clusters...).serve().requireAnswers(map[string]string{"_http._tcp.web.shop.global SRV": tc.want}, name)
		})
	}
}

// twoPorts returns web.shop with the ports 80 and 9000, behind a gateway that has both.
func twoPorts(ready uint32, addr string) *discovery.Service {
	s := service("web.shop", ready, ready)
	s.Ports = []discovery.Port{tcp("http", 80, 0), tcp("admin", 9000, 0)}
	s.Gateways = []discovery.Gateway{gateway(0, addr)}
	return s
}

// TestSRVWeightsOfStandbyPort: standbys serve a port that no selected cluster has, so their weights are scaled.
func TestSRVWeightsOfStandbyPort(t *testing.T) {
	w := newWorld(t, "west us-west/a 1/1")
	w.publish(cluster("east", "us-east/a"), twoPorts(4, "192.0.2.2"))
	w.publish(cluster("north", "us-east/a"), twoPorts(1, "192.0.2.3"))
	w.serve().requireAnswers(map[string]string{
		"_admin._tcp.web.shop.global SRV": "3 13107 9000 north.web.shop.global., 3 52428 9000 east.web.shop.global.",
	}, "west lacks the port")
}

// TestSRVOmitsDrainedClusterWithDeadPort: a web port that is down does not undo the drain for the other ports.
func TestSRVOmitsDrainedClusterWithDeadPort(t *testing.T) {
	w := newWorld(t)
	drained := twoPorts(1, "192.0.2.2")
	drained.Drained = true
	w.publish(cluster("near", "us-west/a"), drained)
	w.publish(cluster("far", "us-east/a"), twoPorts(1, "192.0.2.3"))
	w.check("near 192.0.2.2:80 down", "near 192.0.2.2:9000 up", "far 192.0.2.3:80 up", "far 192.0.2.3:9000 up")
	w.serve().requireAnswers(map[string]string{
		"_admin._tcp.web.shop.global SRV":      "3 65535 9000 far.web.shop.global.",
		"_admin._tcp.near.web.shop.global SRV": "1 65535 9000 near.web.shop.global.",
	}, "near is drained")
}
