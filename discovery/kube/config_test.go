package kube

import (
	"context"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/mirror"
)

func TestConfigValidate(t *testing.T) {
	clients, err := ConnectTo(&rest.Config{Host: "127.0.0.1:1"})
	require.NoError(t, err)
	good := func() Config {
		return Config{
			Client: clients.Kubernetes, Dynamic: clients.Dynamic, Namespace: "isthmus", Identity: "a",
			Settings: Settings{Cluster: &discovery.Cluster{}},
		}
	}
	for want, spoil := range map[string]func(*Config){
		"no client":                           func(c *Config) { c.Client = nil },
		"no client ":                          func(c *Config) { c.Dynamic = nil },
		"Settings.Cluster is required":        func(c *Config) { c.Settings.Cluster = nil },
		"no namespace for the Lease":          func(c *Config) { c.Namespace = "" },
		"no identity for the Lease":           func(c *Config) { c.Identity = "" },
		"DiscoverEvery -1ns is negative":      func(c *Config) { c.DiscoverEvery = -1 },
		"duplicate metrics collector registr": func(c *Config) { c.Registerer = taken(t) },
	} {
		t.Run(want, func(t *testing.T) {
			cfg := good()
			spoil(&cfg)
			_, err := New(cfg)
			require.ErrorContains(t, err, strings.TrimSpace(want))
		})
	}
	_, err = New(good())
	require.NoError(t, err)
}

// taken is a registry that a source has its metrics in already.
func taken(t *testing.T) prometheus.Registerer {
	registry := prometheus.NewRegistry()
	_, err := newMetrics(registry)
	require.NoError(t, err)
	return registry
}

func TestConnect(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	_, err := Connect("", "")
	require.ErrorContains(t, err, "API server access", "outside a cluster a kubeconfig is needed")
	_, err = Connect(t.TempDir()+"/none", "")
	require.ErrorContains(t, err, "API server access")
}

func BenchmarkLook(b *testing.B) {
	s, err := New(Config{
		Feed:     func(context.Context, map[string]Store, func()) {},
		Settings: Settings{Cluster: &discovery.Cluster{}},
	})
	require.NoError(b, err)
	for m, obj := range map[*mirror.Mirror]any{s.controller.kinds.services: fullService(corev1.ServiceTypeNodePort), s.controller.kinds.slices: fullSlice(), s.controller.kinds.nodes: fullNode()} {
		require.NoError(b, m.Update(obj))
	}
	b.ReportAllocs()
	for b.Loop() {
		s.controller.syncService(cache.NewObjectName("shop", "user"), &discovery.Update{})
	}
}
