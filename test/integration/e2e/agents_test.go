package e2e

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// testAgentsAndAPI checks that the API server gets as many lists and watches with 50 agents as with two, while
// services change. The agents are the stream clients of `isthmus dns`, without a DNS server.
func testAgentsAndAPI(t *testing.T, cs *clusterset) {
	w := cs.east.world(t)
	before := cs.east.reads(t)
	require.NotZero(t, before.watches)
	changes := 0
	for _, agents := range []int{2, 50} {
		tables, stop := cs.east.follow(t, cs.dir, agents)
		for range 10 {
			changes++
			name := fmt.Sprintf("change-%d", changes)
			w.service(name, corev1.ServiceTypeClusterIP)
			w.endpoints(name, fmt.Sprintf("10.1.1.%d", changes))
			w.annotate(name, "true")
			key := discovery.MakeKey(shop, name)
			wait.Within(t, waitTimeout, func(try wait.Try) {
				require.False(try, slices.ContainsFunc(tables, func(table *discovery.Table) bool { return table.Lookup(key) == nil }))
			}, "%s in the tables of %d agents", name, agents)
		}
		stop()
		after := cs.east.reads(t)
		require.Equal(t, before, after, "%d agents", agents)
		t.Logf("%d agents: %v lists, %v watches", agents, after.lists, after.watches)
	}
}

// follow starts agents of the site.
func (s *site) follow(t *testing.T, dir string, agents int) (tables []*discovery.Table, stop func()) {
	t.Helper()
	files := tlsFiles(s.name, "agent")
	identity, err := trust.Load(trust.Files{
		Cert: filepath.Join(dir, files["cert"]), Key: filepath.Join(dir, files["key"]), CA: filepath.Join(dir, files["ca"]),
	}, clustersetName)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	stop = sync.OnceFunc(func() { cancel(); running.Wait() })
	t.Cleanup(stop)
	for n := range agents {
		table := discovery.NewTable()
		agent, err := replica.NewSubscriber(replica.SubscriberConfig{
			Watchers: []string{s.balancer.addr}, Identity: identity, Table: table, Node: fmt.Sprintf("node-%d", n),
		})
		require.NoError(t, err)
		running.Go(func() { _ = agent.Run(ctx) })
		tables = append(tables, table)
	}
	return tables, stop
}

// reads counts the requests to an API server: all lists, and open watches.
type reads struct{ lists, watches float64 }

func (s *site) reads(t *testing.T) (r reads) {
	t.Helper()
	text, err := s.kube.Client().Discovery().RESTClient().Get().AbsPath("/metrics").DoRaw(t.Context())
	require.NoError(t, err)
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	require.NoError(t, err)
	for _, m := range families["apiserver_request_total"].GetMetric() {
		if isWatcherRead(m, "LIST") {
			r.lists += m.GetCounter().GetValue()
		}
	}
	for _, m := range families["apiserver_longrunning_requests"].GetMetric() {
		if isWatcherRead(m, "WATCH") {
			r.watches += m.GetGauge().GetValue()
		}
	}
	return r
}

// isWatcherRead reports whether a metric counts requests for resources that watchers read.
func isWatcherRead(m *dto.Metric, verb string) bool {
	var resource, is string
	for _, l := range m.GetLabel() {
		switch l.GetName() {
		case "verb":
			is = l.GetValue()
		case "resource":
			resource = l.GetValue()
		}
	}
	return is == verb && slices.Contains([]string{"services", "endpointslices", "nodes", "serviceexports"}, resource)
}
