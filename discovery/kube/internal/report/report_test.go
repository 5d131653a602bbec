package report

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

func TestExportedEventNamesEncryption(t *testing.T) {
	counts, endpoints := []discovery.ZoneCount{{Ready: 1, Total: 1}}, []discovery.Endpoint{{Ready: true}}
	for _, test := range []struct {
		name    string
		service discovery.Service
		shared  bool
		note    string
		want    string
	}{
		{"gateway", discovery.Service{}, false, "", "; not encrypted by Isthmus"},
		{"tunnel", discovery.Service{Tunnel: true, Counts: counts, Endpoints: endpoints}, false, "", "; encrypted"},
		{"many clients", discovery.Service{Tunnel: true}, false, strings.Repeat("west, ", 300), "; encrypted"},
		{"shared network", discovery.Service{Tunnel: true, Counts: counts, Endpoints: endpoints}, true, "", "same network, which connect directly to its endpoints"},
		{"shared network, translated ports", discovery.Service{Tunnel: true, Counts: counts}, true, "", "; encrypted"},
	} {
		t.Run(test.name, func(t *testing.T) {
			got := Events(NewStatus(&export.Result{Service: &test.service, Access: discovery.Access{Note: test.note}}, test.shared), "", "")[0]
			require.Equal(t, "Exported", got.Reason)
			require.True(t, strings.HasSuffix(got.Message, test.want), got.Message)
		})
	}
}
