package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChange(t *testing.T) {
	parse := func(text string) *Config {
		c, err := Parse("watcher.yaml", baseWith(text))
		require.NoError(t, err)
		return c
	}
	before := parse("routing: {order: latency}\ngossip: {advertise: a}\nhttp: 127.0.0.1:1")
	next := parse("routing: {order: latency, affinity: client}\ngossip: {advertise: a, join: [c], siblings: [d]}\nhttp: 127.0.0.1:1\nhealth: {interval: 9s}")
	require.Equal(t, Change{Live: []string{"gossip.join", "routing", "health"}, Restart: []string{"gossip.siblings"}}, before.ChangeTo(next))
	taken := before.WithLive(next)
	require.Equal(t, Change{Restart: []string{"gossip.siblings"}}, taken.ChangeTo(next))
	require.Equal(t, Change{Live: []string{"gossip.join", "routing", "health"}}, before.ChangeTo(taken), "the original stays")
}

// TestChangeDeferredToRestart: some fields wait for another one that needs a restart.
func TestChangeDeferredToRestart(t *testing.T) {
	parse := func(text string) *Config {
		c, err := Parse("watcher.yaml", []byte("clusterset: prod\ncluster: west\ninsecure: true\n"+text))
		require.NoError(t, err)
		return c
	}
	const list = "services: [{name: billing.shop, port: 9000, addresses: [192.0.2.20]}]"
	for _, tt := range []struct {
		name, before, next string
		want               Change
	}{
		{"seeds and an address", "services: []\ngossip: {advertise: a}", "services: []\ngossip: {advertise: b, join: [c]}", Change{Restart: []string{"gossip.advertise", "gossip.join"}}},
		{"a source instead of services", list, "source: {manifests: {dir: a}}", Change{Restart: []string{"source", "services"}}},
		{"services instead of a source", "source: {kubernetes: {}}", list, Change{Restart: []string{"source", "services", "security"}}},
		{"services", "services: []", list, Change{Live: []string{"services"}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before, next := parse(tt.before), parse(tt.next)
			require.Equal(t, tt.want, before.ChangeTo(next))
			require.Equal(t, Change{Restart: tt.want.Restart}, before.WithLive(next).ChangeTo(next))
		})
	}
}

// TestChangeCoversEveryField: no field of the whole example can change unnoticed.
func TestChangeCoversEveryField(t *testing.T) {
	before, err := Parse("watcher.yaml", []byte(whole))
	require.NoError(t, err)
	next, err := Parse("watcher.yaml", []byte("clusterset: a\ncluster: b\nsource: {manifests: {dir: c}}\ninsecure: true\nforget: 1h\nhealth: {healthy: 1}\nimport: {clusters: {deny: [d]}}"))
	require.NoError(t, err)
	require.Equal(t, Change{
		Live: []string{"locality", "gateways", "expose", "import", "mcs", "routing", "health"},
		Restart: []string{
			"clusterset", "cluster", "network", "source", "gossip.listen", "gossip.advertise", "gossip.join", "gossip.siblings",
			"tunnel", "tls", "insecure", "security", "forget", "state", "http",
		},
	}, before.ChangeTo(next))
}
