package serving

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
)

// TestTranslatedPortIsOptional: a name is not unavailable because its standby has only the port that the machines listen on.
func TestTranslatedPortIsOptional(t *testing.T) {
	ports := []discovery.Port{{Name: "http", Protocol: discovery.TCP, Port: 8080}, {Name: "http-80", Protocol: discovery.TCP, Port: 80}}
	plain := &discovery.Service{Kind: discovery.KindExternal, Ports: ports[:1]}
	both := &discovery.Service{Kind: discovery.KindExternal, Ports: ports}
	translated := &discovery.Service{
		Kind: discovery.KindExternal, Ports: ports, Pods: &discovery.Pods{Groups: []discovery.PodGroup{{Ports: []uint16{8080, 8080}}}},
	}

	for name, tt := range map[string]struct {
		exports []*discovery.Service
		want    string
	}{
		"the standby lacks it":          {[]*discovery.Service{translated, plain}, "[8080/tcp]"},
		"all have it":                   {[]*discovery.Service{translated, translated}, "[8080/tcp 80/tcp]"},
		"another cluster really has it": {[]*discovery.Service{translated, plain, both}, "[8080/tcp 80/tcp]"},
	} {
		x := &Exports{Viewer: discovery.Viewer{Cluster: "west"}, Resolves: true}
		for _, s := range tt.exports {
			x.All = append(x.All, Export{Service: s, Total: 1})
		}
		require.Equal(t, tt.want, fmt.Sprint(x.ports()), name)
	}
}
