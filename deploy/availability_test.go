//go:build integration

package deploy_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// The series of web.shop, each with a place for the labels of its target. SERVER is the label of the serving cluster.
const (
	requestsServed    = `isthmus_tunnel_request_seconds_count{TUNNEL,SERVER="east",class="2xx"} `
	requestsFailed    = `isthmus_tunnel_request_seconds_count{TUNNEL,SERVER="north",class="5xx"} `
	requestErrors     = `isthmus_tunnel_request_errors_total{TUNNEL,SERVER="north"} `
	unplacedRequests  = `isthmus_tunnel_request_seconds_count{TUNNEL,class="5xx"} `
	unplacedErrors    = `isthmus_tunnel_request_errors_total{TUNNEL} `
	connectionsServed = `isthmus_tunnel_connect_seconds_count{TUNNEL,SERVER="east"} `
	connectionsFailed = `isthmus_tunnel_failures_total{TUNNEL,result="refused"} `
	unavailable       = `isthmus_services_unavailable{WATCHER,name="web.shop"} `
)

// availabilities has the availability in the 12th minute, and "" for none. Outages begin after the 10th.
var availabilities = map[string]struct {
	want   string
	series []string
}{
	"no request fails":       {"1", []string{requestsServed + "0+100x12", connectionsServed + "0+1x12"}},
	"no connection fails":    {"1", []string{connectionsServed + "0+100x12"}},
	"30% of requests":        {"0.7", []string{requestsServed + "0+70x12", requestsFailed + "0+30x12", requestErrors + "0+30x12"}},
	"30% of connections":     {"0.7", []string{connectionsServed + "0+70x12", connectionsFailed + "0+30x12"}},
	"all requests get 5xx":   {"0", []string{requestsFailed + "0+30x12", requestErrors + "0+30x12", connectionsServed + "0+1x12"}},
	"all connections fail":   {"0", []string{connectionsFailed + "0+30x12"}},
	"no counter moves":       {"0", []string{requestsServed + "0+100x10 1000x1", unavailable + "_x11 1x1"}},
	"the tunnel Pod is gone": {"0", []string{requestsServed + "0+100x10 stale", unavailable + "_x11 1x1"}},
	"no tunnel, no cluster":  {"0", []string{unavailable + "1x12"}},
	"no clients":             {"", []string{requestsServed + "5x12", connectionsServed + "5x12"}},
	"one route has no cluster": {"0.7", []string{
		requestsServed + "0+70x12", unplacedRequests + "0+30x12", unplacedErrors + "0+30x12", unavailable + "1x12",
		connectionsServed + "0+1x12", connectionsFailed + "0+30x12",
	}},
}

// TestAvailabilityRule evaluates the recording rules with promtool, on series with the labels that the Prometheus Operator adds.
func TestAvailabilityRule(t *testing.T) {
	promtool := need.Program(t, "promtool")
	var rules struct{ Spec any }
	readYAML(t, filepath.Join("overlays", "monitoring", "rules.yaml"), &rules)

	var tests []any
	for _, setup := range []struct{ name, targetLabel, serverLabel string }{
		{"a Prometheus in each cluster", "", "cluster"},
		{"one Prometheus for all clusters", `,cluster="west"`, "exported_cluster"},
		{"one Prometheus with another label", `,site="west"`, "cluster"},
	} {
		target := func(component string) string {
			const labels = `job="isthmus-%[1]s",container="%[1]s",pod="%[1]s-0",instance="%[1]s:8080",endpoint="http",namespace="isthmus"`
			return fmt.Sprintf(labels, component) + setup.targetLabel
		}
		labels := strings.NewReplacer(
			"TUNNEL", target("tunnel")+`,service="web.shop",exported_service="web.shop"`,
			"WATCHER", target("watcher")+`,service="isthmus-watcher"`,
			"SERVER", setup.serverLabel,
		)

		for name, tt := range availabilities {
			always := []string{"up{" + target("tunnel") + "} 1x12", "isthmus_services_unavailable{WATCHER} 0x12"}
			var input []any
			for _, line := range append(always, tt.series...) {
				series, values, _ := strings.Cut(labels.Replace(line), " ")
				input = append(input, map[string]string{"series": series, "values": values})
			}

			want := []any{}
			if tt.want != "" {
				wantLabels := `{service="web.shop",namespace="isthmus"` + setup.targetLabel + "}"
				want = append(want, map[string]any{"labels": wantLabels, "value": json.Number(tt.want)})
			}
			const rounded = "round(100 * isthmus:service_availability:ratio) / 100"
			tests = append(tests, map[string]any{
				"name": name + ", with " + setup.name, "interval": "1m", "input_series": input,
				"promql_expr_test": []any{map[string]any{"expr": rounded, "eval_time": "12m", "exp_samples": want}},
			})
		}
	}

	dir := t.TempDir()
	file := filepath.Join(dir, "tests.yaml")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "rules.yaml"), mustYAML(t, rules.Spec), 0o600))
	require.NoError(t, os.WriteFile(file, mustYAML(t, map[string]any{"rule_files": []string{"rules.yaml"}, "tests": tests}), 0o600))
	out, err := exec.Command(promtool, "test", "rules", file).CombinedOutput()
	require.NoError(t, err, string(out))
}
