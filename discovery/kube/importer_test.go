package kube_test

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/gossip/part"
)

// TestImportSliceIsNeverExported also covers a tenant that forges its label.
func TestImportSliceIsNeverExported(t *testing.T) {
	for name, tt := range map[string]struct {
		address  string
		exported bool
	}{
		"a Pod of the tunnel":  {"10.1.0.99", true},
		"any other Pod":        {"10.1.0.98", true},
		"a node":               {"192.0.2.1", false},
		"a link-local address": {"169.254.1.1", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc, own, added := selectingWeb(), selectedAt("10.1.0.5"), selectedAt(tt.address)
				own.Ports = []discoveryv1.EndpointPort{{Name: &svc.Spec.Ports[0].Name, Port: new(int32(8080))}}
				added.Name, added.Ports, added.Labels[discoveryv1.LabelManagedBy] = "web-isthmus-ipv4", own.Ports, export.ImportManager
				f := feed(t, []metav1.Object{node("a", "192.0.2.1", "10.1.0.0/24"), tunnelPodAt("10.1.0.99"), svc, own}, inNamespace, isolating)
				require.Nil(t, f.get("shop", "web").Pods)
				if f.put(added); !tt.exported {
					require.Nil(t, f.get("shop", "web"))
					return
				}
				want := []netip.AddrPort{netip.MustParseAddrPort("10.1.0.5:8080")}
				record, err := part.EncodeService(f.get("shop", "web"))
				require.NoError(t, err)
				got, err := part.DecodeService("web.shop", record)
				require.NoError(t, err)
				require.Equal(t, want, got.Pods.At(0))

				own = own.DeepCopy()
				own.Endpoints[0].Conditions = discoveryv1.EndpointConditions{Ready: new(false), Serving: new(true), Terminating: new(true)}
				f.put(own)
				require.Zero(t, f.get("shop", "web").Ready())
				require.Equal(t, want, f.get("shop", "web").Pods.At(0), "as with kube-proxy")
				f.drop(own)
				require.Empty(t, f.get("shop", "web").Pods.At(0))
			})
		})
	}
}
