package virtual_test

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
)

// TestTranslatedPortOfAServiceEntry: east exports port 80 of a machine that listens on 8080. north has only the latter.
func TestTranslatedPortOfAServiceEntry(t *testing.T) {
	const key = "billing.shop"
	record := func(number int64, address string) []*discovery.Service {
		e := &export.ServiceEntry{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Annotations: map[string]string{export.AnnotationExport: "true"}},
			Spec: export.ServiceEntrySpec{
				Hosts: []string{key + ".global"}, Resolution: "STATIC", Endpoints: []export.Workload{{Address: address}},
				Ports: []export.EntryPort{{Name: "http", Number: number, TargetPort: 8080}},
			},
		}
		return []*discovery.Service{export.BuildEntries(export.EntryInput{Entries: []*export.ServiceEntry{e}})[0].Service}
	}
	table := discovery.NewTable()
	parts := map[string][]*discovery.Service{"west": nil, "east": record(80, "192.0.2.1"), "north": record(8080, "192.0.2.2")}
	for name, services := range parts {
		table.Apply(name, discovery.Update{Cluster: &discovery.Cluster{Name: name}, Services: services}, discovery.Version{Epoch: 1})
	}
	table.SetLoaded()

	for name, tt := range map[string]struct {
		viewer discovery.Viewer
		want   []string // where port 80 of the virtual IP forwards to
	}{
		"remote":              {discovery.Viewer{Cluster: "west"}, []string{"192.0.2.1:8080"}},
		"local, always":       {discovery.Viewer{Cluster: "east", VirtualIPs: discovery.VirtualIPsAlways}, []string{"192.0.2.1:8080"}},
		"without virtual IPs": {discovery.Viewer{Cluster: "west", VirtualIPs: discovery.VirtualIPsNever}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			states := &discovery.GatewayStates{Virtual: map[discovery.Key][]netip.Addr{key: {netip.MustParseAddr("10.96.9.9")}}}
			decider := answer.New(answer.Source{
				Table: table, Viewer: func() *discovery.Viewer { return &tt.viewer },
				Gateways: func() *discovery.GatewayStates { return states },
				Heard:    func(string) (time.Time, bool) { return time.Now(), true },
			}, slog.New(slog.DiscardHandler))
			ips := virtual.IPs{}.Next(virtual.World{
				Now: time.Now(), Table: table, Viewer: &tt.viewer, Decider: decider, Gateways: states, Limit: 10,
			})

			var got []string
			objects, _ := ips.Objects(key, false, "isthmus", nil)
			for _, object := range objects {
				slice, isSlice := object.(*discoveryv1.EndpointSlice)
				for i := 0; isSlice && i < len(slice.Ports); i++ {
					if *slice.Ports[i].Name == "80-tcp" {
						got = append(got, fmt.Sprint(slice.Endpoints[0].Addresses[0], ":", *slice.Ports[i].Port))
					}
				}
			}
			require.Equal(t, tt.want, got)
			require.Empty(t, decider.Gaps(), "clients without a virtual IP have the same ports in both clusters")
		})
	}
}
