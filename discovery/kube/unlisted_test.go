package kube_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
)

const publishedIngress = `{"metadata":{"namespace":"shop","name":"web","annotations":{"isthmus.dev/publish":"true"}},
	"spec":{"rules":[{"host":"shop.example.com"}]},"status":{"loadBalancer":{"ingress":[{"ip":"203.0.113.1"}]}}}`

// follow runs a source with a zone and a table on it, until it has stopped waiting for optional kinds.
func (a *apiServer) follow(t *testing.T) *fed {
	table := discovery.NewTable()
	source := newSource(t, &rest.Config{Host: "http://api.example", Transport: a}, withZone, func(cfg *kube.Config) {
		cfg.DiscoverEvery, cfg.Table = 0, table
	})
	f := &fed{t: t, source: source, view: publish(t, source, table)}
	pass(2*time.Minute + time.Second)
	return f
}

func TestUnlistedKindKeepsItsRecords(t *testing.T) {
	const route = `{"kind":"HTTPRoute","apiVersion":"gateway.networking.k8s.io/v1",
		"spec":{"hostnames":["shop.example.com"],"parentRefs":[{"kind":"ListenerSet","name":"edge"}]},
		"metadata":{"namespace":"shop","name":"web","annotations":{"isthmus.dev/publish":"true"}}}`
	const entry = `{"kind":"ServiceEntry","apiVersion":"networking.istio.io/v1","spec":{"hosts":["vm.shop.global"],"resolution":"STATIC",
		"workloadSelector":{"labels":{"app":"vm"}},"ports":[{"number":80,"name":"http"}]},
		"metadata":{"namespace":"shop","name":"vm","annotations":{"isthmus.dev/export":"true"}}}`
	for _, tt := range []struct {
		resource string
		code     int
		hostKind string // "": a ServiceEntry is published
		objects  map[string]string
	}{
		{"ingresses", http.StatusForbidden, "Ingress", nil},
		{"ingresses", http.StatusInternalServerError, "Ingress", nil},
		{"httproutes", http.StatusForbidden, "HTTPRoute", nil},
		{"gateways", http.StatusForbidden, "HTTPRoute", map[string]string{"httproutes": route}},
		{"listenersets", http.StatusForbidden, "HTTPRoute", map[string]string{"httproutes": route}},
		{"serviceentries", http.StatusForbidden, "", nil},
		{"workloadentries", http.StatusForbidden, "", map[string]string{"serviceentries": entry}},
	} {
		t.Run(fmt.Sprint(tt.resource, " ", tt.code), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newAPIServer()
				a.hasAllCRDs = true
				a.answer[tt.resource] = tt.code
				if tt.objects != nil {
					a.objects = tt.objects
				}
				f := a.follow(t)

				// The last leader has published these. The first ones are from Services that are gone.
				before := discovery.Update{
					Services: []*discovery.Service{{Namespace: "shop", Name: "old", Kind: discovery.KindClusterIP}},
					Hosts:    []*discovery.Host{{Namespace: "shop", Name: "old.example.com", Object: "Service old"}},
				}
				wantServices, wantHosts := keys(), []string(nil)
				if tt.hostKind == "" {
					counts := []discovery.ZoneCount{{Ready: 7, Total: 7}}
					vm := &discovery.Service{Namespace: "shop", Name: "vm", Kind: discovery.KindExternal, Counts: counts}
					before.Services = append(before.Services, vm)
					wantServices = keys("vm.shop")
				} else {
					before.Hosts = append(before.Hosts, &discovery.Host{Namespace: "shop", Name: shopHost, Object: tt.hostKind + " web"})
					wantHosts = []string{shopHost}
				}
				f.table.Apply("west", before, discovery.Version{})
				f.source.Inherit()
				pass(time.Minute)
				require.ElementsMatch(t, wantServices, f.keys())
				require.Equal(t, wantHosts, f.hostNames())
				if tt.hostKind == "" {
					require.Equal(t, "7/7", f.counts("shop", "vm"))
				}

				a.change(func() { clear(a.answer); clear(a.objects) })
				pass(time.Minute)
				require.Empty(t, f.keys())
				require.Empty(t, f.hostNames())
			})
		})
	}
}

func TestConfirmHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAPIServer()
		a.objects["ingresses"] = publishedIngress
		f, gone := a.follow(t), []discovery.HostKey{{Namespace: "shop", Name: shopHost}}
		require.ErrorContains(t, f.source.ConfirmHosts(t.Context(), gone), "1 hosts, including "+shopHost)
		require.NoError(t, f.source.ConfirmHosts(t.Context(), []discovery.HostKey{{Namespace: "ads", Name: shopHost}}))

		a.change(func() { a.answer["ingresses"] = http.StatusForbidden })
		require.ErrorContains(t, f.source.ConfirmHosts(t.Context(), gone), "ingresses.networking.k8s.io cannot be listed")

		a.change(func() { clear(a.answer); clear(a.objects) })
		require.NoError(t, f.source.ConfirmHosts(t.Context(), gone))
	})
}

func TestConfirmationDoesNotWaitForOtherKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAPIServer()
		a.hasAllCRDs = true
		a.answer["serviceentries"] = http.StatusInternalServerError
		f, gone := a.follow(t), []discovery.HostKey{{Namespace: "shop", Name: shopHost}}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // as the publisher does
		defer cancel()
		require.NoError(t, f.source.ConfirmHosts(ctx, gone))
		require.NoError(t, f.source.Confirm(ctx, keys("web.shop"), nil))

		a.change(func() { a.answer["ingresses"] = http.StatusInternalServerError })
		require.ErrorContains(t, f.source.ConfirmHosts(t.Context(), gone), "ingresses.networking.k8s.io cannot be listed")
	})
}

func TestListedObjectReplacesKeptHost(t *testing.T) {
	for namespace, want := range map[string]string{"shop": "Ingress web", "other": "HTTPRoute web"} {
		t.Run(namespace, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newAPIServer()
				a.hasAllCRDs = true
				a.answer["httproutes"] = http.StatusForbidden
				a.objects["ingresses"] = publishedIngress
				f := a.follow(t)

				kept := &discovery.Host{Namespace: namespace, Name: shopHost, Object: "HTTPRoute web"}
				f.table.Apply("west", discovery.Update{Whole: true, Hosts: []*discovery.Host{kept}}, discovery.Version{})
				f.source.Inherit()
				pass(time.Minute)

				var objects []string
				for _, e := range (*f.table.Hosts())[shopHost] {
					objects = append(objects, e.Object)
				}
				require.Equal(t, []string{want}, objects)
			})
		})
	}
}
