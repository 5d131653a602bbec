package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// configWithService is a watcher.yaml whose last line, the sixth, is an item of services.
func configWithService(item string) []byte {
	return []byte("clusterset: prod\ncluster: west\ninsecure: true\nhttp: 127.0.0.1:1\nservices:\n- " + item + "\n")
}

// buildRecord returns what other clusters see of a service.
func buildRecord(t *testing.T, s *Service) *discovery.Service {
	t.Helper()
	service, slice := s.Objects()
	result := export.Build(export.Input{Service: service, Slices: []*discoveryv1.EndpointSlice{slice}})
	require.Empty(t, result.Problems)
	require.NotNil(t, result.Service, result.Reason)
	return result.Service
}

func TestServices(t *testing.T) {
	c, err := Parse("watcher.yaml", configWithService(`{name: billing.shop, port: 9000, addresses: [192.0.2.20, 192.0.2.21], check: tcp}
- name: names.infra
  ports: [{name: dns, port: 53, protocol: udp}, {name: http, port: 8080}]
  addresses: [192.0.2.22, "2001:db8::22"]
  check: http:http/healthz`))
	require.NoError(t, err)
	require.Len(t, c.Services, 2)

	billing := buildRecord(t, &c.Services[0])
	require.Equal(t, discovery.Key("billing.shop"), billing.Key())
	require.Equal(t, []discovery.Port{{Protocol: discovery.TCP, Port: 9000}}, billing.Ports)
	require.Equal(t, uint32(2), billing.Ready())
	require.Len(t, billing.Gateways, 2, "clients of other clusters connect to the machines")
	names := buildRecord(t, &c.Services[1])
	require.Equal(t, []discovery.Port{{Name: "dns", Protocol: discovery.UDP, Port: 53}, {Name: "http", Protocol: discovery.TCP, Port: 8080}}, names.Ports)
	require.Len(t, names.Endpoints, 2)
}

func TestServicesErrors(t *testing.T) {
	for _, tt := range []struct{ name, item, want string }{
		{"no name", "{port: 1, addresses: [192.0.2.1]}", "services[0].name: is missing: add name: billing.shop"},
		{"no namespace", "{name: a, port: 1, addresses: [192.0.2.1]}", `services[0].name: "a": want NAME.NAMESPACE, as in billing.shop`},
		{"a host name", "{name: a.b.global, port: 1, addresses: [192.0.2.1]}", `services[0].name: "a.b.global": want NAME.NAMESPACE, as in billing.shop`},
		{"a name twice", "{name: a.b, port: 1, addresses: [192.0.2.1]}\n- {name: a.b, port: 1, addresses: [192.0.2.2]}", `services[1].name: "a.b" duplicates services[0]: list all addresses there`},
		{"no port", "{name: a.b, addresses: [192.0.2.1]}", "services[0].port: is missing: add port: 9000, or ports: [{name: http, port: 8080}]"},
		{"port 0", "{name: a.b, port: 0, addresses: [192.0.2.1]}", "services[0].port: want a number from 1 to 65535, got 0"},
		{"port and ports", "{name: a.b, port: 1, ports: [{port: 2}], addresses: [192.0.2.1]}", "services[0]: has port and ports: give one of them"},
		{"ports without a number", "{name: a.b, ports: [{name: http}], addresses: [192.0.2.1]}", "services[0].ports[0].port: is missing: add port: 8080"},
		{"ports without names", "{name: a.b, ports: [{name: http, port: 1}, {port: 2}], addresses: [192.0.2.1]}", `services[0].ports[1].name: "": several ports need a name each`},
		{"ports of one name", "{name: a.b, ports: [{name: http, port: 1}, {name: http, port: 2}], addresses: [192.0.2.1]}", `services[0].ports[1].name: "http": several ports need a name each`},
		{"protocol", "{name: a.b, ports: [{port: 1, protocol: udpp}], addresses: [192.0.2.1]}", `services[0].ports[0].protocol: unknown value "udpp": did you mean "udp"?`},
		{"no addresses", "{name: a.b, port: 1, addresses: []}", "services[0].addresses: is missing: add addresses: [192.0.2.20]"},
		{"a host for an address", "{name: a.b, port: 1, addresses: [vm1]}", `services[0].addresses[0]: "vm1" is not an IP address: write one like 192.0.2.20 without a port; only gateways can have a hostname`},
		{"loopback", "{name: a.b, port: 1, addresses: [127.0.0.1]}", `services[0].addresses[0]: "127.0.0.1" is a loopback address: give the address that clients connect to`},
		{"unspecified address", "{name: a.b, port: 1, addresses: [0.0.0.0]}", `services[0].addresses[0]: "0.0.0.0" is not an address that others can connect to: give a plain unicast address`},
		{"check", "{name: a.b, port: 1, addresses: [192.0.2.1], check: ping}", `services[0].check: endpoints are not checked: "ping" is not tcp, tls, http or https: use for example tcp, or http:8080/healthz`},
		{"check of an unknown port", "{name: a.b, port: 1, addresses: [192.0.2.1], check: http:web}", `services[0].check: endpoints are not checked: the Service has no TCP port "web": use one of its port names, or a number`},
		{"check by UDP", "{name: a.b, ports: [{port: 1, protocol: udp}], addresses: [192.0.2.1], check: tcp}", "services[0].check: endpoints are not checked: the Service has no TCP port: add a port number after the type, as in tcp:5432"},
		{"misspelt", "{name: a.b, port: 1, adresses: [192.0.2.1]}", `services[0]: unknown field "adresses": did you mean "addresses"?`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("watcher.yaml", configWithService(tt.item))
			line := "6"
			if strings.HasPrefix(tt.want, "services[1]") {
				line = "7"
			}
			require.EqualError(t, err, "watcher.yaml:"+line+": "+tt.want)
		})
	}
}

// TestServicesOrSource: a site without services of its own has an empty list.
func TestServicesOrSource(t *testing.T) {
	_, err := Parse("watcher.yaml", []byte("clusterset: prod\ncluster: west\ninsecure: true\nservices: []\n"))
	require.NoError(t, err)
	_, err = Parse("watcher.yaml", []byte(strings.Join(base, "\n")+"\nservices: []\n"))
	require.EqualError(t, err, "watcher.yaml:5: services: can't be combined with source: write a Service without a selector and its EndpointSlice there")
}

// TestServiceProtocolSpelling: protocols may be spelt as in Kubernetes.
func TestServiceProtocolSpelling(t *testing.T) {
	for text, want := range map[string]discovery.Protocol{"udp": discovery.UDP, "UDP": discovery.UDP, "tcp": discovery.TCP, "TCP": discovery.TCP} {
		t.Run(text, func(t *testing.T) {
			c, err := Parse("watcher.yaml", configWithService("{name: a.b, ports: [{port: 53, protocol: "+text+"}], addresses: [192.0.2.1]}"))
			require.NoError(t, err)
			require.Equal(t, want, buildRecord(t, &c.Services[0]).Ports[0].Protocol)
		})
	}
}
