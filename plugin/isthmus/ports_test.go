package isthmus_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TestPortHealth: an address routes to the port that most clients use, and SRV records to the port
// in the question, as far as they answer. Clients get a virtual IP as soon as the clusters differ.
func TestPortHealth(t *testing.T) {
	const east, central, both, vip = "192.0.2.1", "192.0.2.2", "192.0.2.1 or 192.0.2.2", "10.96.0.7"
	for _, tc := range []struct {
		name, down  string
		address     string
		http, admin string // SRV records
		afar        string // what clients get without a virtual IP of theirs
	}{
		{"all answer", "", both, "central east", "central east", both},
		{"one port of a cluster", "east:9000", vip, "central east", "central", both},
		{"the web of a cluster", "east:80", central, "central", "central east", central},
		{"each has another one", "east:9000 central:80", vip, "east", "central", east},
		{"one port everywhere", "east:9000 central:9000", both, "central east", "central east", both},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			var checks []string
			for name, addr := range map[string]string{"east": east, "central": central} {
				s := service("app.shop", 1, 1)
				s.Ports = []discovery.Port{{Name: "admin", Protocol: discovery.TCP, Port: 9000}, {Name: "http", Protocol: discovery.TCP, Port: 80}}
				s.Gateways = []discovery.Gateway{gateway(0, addr)}
				w.publish(cluster(name, ""), s)
				for _, port := range []string{"80", "9000"} {
					state := " up"
					if strings.Contains(tc.down, name+":"+port) {
						state = " down"
					}
					checks = append(checks, name+" "+addr+":"+port+state)
				}
			}
			w.check(checks...)
			s := w.serve()
			srv := func(port, clusters string) (text string) {
				weight := "65535"
				if strings.Contains(clusters, " ") {
					weight = "32767"
				}
				for _, name := range strings.Fields(clusters) {
					text += ", 3 " + weight + " " + port + " " + name + ".app.shop.global."
				}
				return strings.TrimPrefix(text, ", ")
			}
			want := map[string]string{
				"_http._tcp.app.shop.global SRV": srv("80", tc.http), "_admin._tcp.app.shop.global SRV": srv("9000", tc.admin),
				"_admin._tcp.east.app.shop.global SRV": srv("9000", "east"), "east.app.shop.global A": east, "central.app.shop.global A": central,
			}
			s.requireAnswers(want, "without a virtual IP")
			for range 20 {
				s.requireOneOf("app.shop.global A", tc.afar)
			}
			gates := *w.gates.Load()
			gates.Virtual = map[discovery.Key][]netip.Addr{"app.shop": addresses(vip)}
			w.gates.Store(&gates)
			s.requireAnswers(want, "with a virtual IP")
			for range 20 {
				s.requireOneOf("app.shop.global A", tc.address)
			}
		})
	}
}

// requireOneOf asks a question that has several right answers.
func (s *stanza) requireOneOf(question, answers string) {
	s.Helper()
	if got := s.answer(question); !strings.Contains(" or "+answers+" or ", " or "+got+" or ") {
		s.Errorf("%s is answered with %s, want %s", question, got, answers)
	}
}
