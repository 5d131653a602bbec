//go:build linux

package private

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// prometheus evaluates the shipped rules, with seconds for their minutes.
type prometheus struct {
	t   *testing.T
	url string
}

func readMonitoring(t *testing.T, file string) string {
	text, err := os.ReadFile("../../../deploy/overlays/monitoring/" + file)
	require.NoError(t, err)
	return string(text)
}

// monitor scrapes a site's watcher and its tunnel, which may be at one address, as the Prometheus Operator would.
func (s *site) monitor(tunnel string) prometheus {
	binary := need.Program(s.t, "prometheus")
	var jobs []any
	for document := range strings.SplitSeq(readMonitoring(s.t, "servicemonitors.yaml"), "\n---\n") {
		var monitor struct {
			Metadata struct{ Name string }
			Spec     struct {
				Endpoints []struct{ MetricRelabelings []map[string]any }
			}
		}
		require.NoError(s.t, yaml.Unmarshal([]byte(document), &monitor))
		name, relabelings := monitor.Metadata.Name, []any{}
		target := map[string]string{"isthmus-watcher": s.ip + ":8080", "isthmus-tunnel": tunnel, "isthmus-agent": s.ip + ":9153"}[name]
		if tunnel == s.ip+":8080" && target == tunnel { // each gets its part of the process's metrics
			action := map[string]string{"isthmus-watcher": "drop", "isthmus-tunnel": "keep"}[name]
			relabelings = append(relabelings, map[string]any{"action": action, "source_labels": []string{"__name__"}, "regex": "isthmus_(tunnel|relay)_.*"})
		}
		for _, r := range monitor.Spec.Endpoints[0].MetricRelabelings {
			relabelings = append(relabelings, map[string]any{"action": r["action"], "source_labels": r["sourceLabels"], "regex": r["regex"], "target_label": r["targetLabel"]})
		}
		labels := map[string]string{"namespace": "isthmus", "service": name, "pod": name + "-0", "container": "main", "endpoint": "http"}
		jobs = append(jobs, map[string]any{"job_name": name, "metric_relabel_configs": relabelings, "static_configs": []any{map[string]any{"targets": []string{target}, "labels": labels}}})
	}
	inSeconds := regexp.MustCompile(`(for: |\[)(\d+)m`)
	var rules struct{ Spec any }
	require.NoError(s.t, yaml.Unmarshal([]byte(inSeconds.ReplaceAllStringFunc(readMonitoring(s.t, "rules.yaml"), func(text string) string {
		match := inSeconds.FindStringSubmatch(text)
		n, _ := strconv.Atoi(match[2])
		return fmt.Sprintf("%s%ds", match[1], max(n, 5)) // a busy machine misses scrapes
	})), &rules))
	for file, content := range map[string]any{"rules.yaml": rules.Spec, "prometheus.yaml": map[string]any{
		"global": map[string]string{"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": []string{"rules.yaml"}, "scrape_configs": jobs,
	}} {
		text, err := yaml.Marshal(content)
		require.NoError(s.t, err)
		s.write(file, string(text))
	}
	cluster.Program(s.t, s.dir, "prometheus", binary, "--config.file="+s.dir+"/prometheus.yaml", "--storage.tsdb.path="+s.dir+"/data", "--web.listen-address="+s.ip+":9090").Start()
	p := prometheus{s.t, "http://" + s.ip + ":9090"}
	p.await("sum(up) == 3", true)
	return p
}

// query returns the labels of each result.
func (p prometheus) query(t require.TestingT, expr string) (all []map[string]string) {
	response, err := http.PostForm(p.url+"/api/v1/query", url.Values{"query": {expr}})
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, http.StatusOK, response.StatusCode, expr)
	var body struct {
		Data struct {
			Result []struct{ Metric map[string]string }
		}
	}
	require.NoError(t, json.NewDecoder(response.Body).Decode(&body))
	for _, r := range body.Data.Result {
		all = append(all, r.Metric)
	}
	return all
}

// await waits until a query has a result, or has none.
func (p prometheus) await(expr string, want bool) {
	p.t.Helper()
	wait.Within(p.t, outagePatience, func(try wait.Try) {
		got := p.query(try, expr)
		require.Equal(try, want, len(got) > 0, "%v", got)
	}, expr)
}

// checkDashboard runs each query. None may name a Service of Isthmus as the affected one.
func (p prometheus) checkDashboard() (services []string) {
	var object struct{ Data map[string]string }
	require.NoError(p.t, yaml.Unmarshal([]byte(readMonitoring(p.t, "dashboard.yaml")), &object))
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(p.t, json.Unmarshal([]byte(object.Data["isthmus.json"]), &dashboard))
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			for _, labels := range p.query(p.t, target.Expr) {
				require.NotContains(p.t, labels["service"], "isthmus", target.Expr)
				services = append(services, labels["service"])
			}
		}
	}
	return services
}
