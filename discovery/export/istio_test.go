package export_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// rule makes a DestinationRule of production.
func rule(t *testing.T, name, host, setting string) *export.DestinationRule {
	t.Helper()
	return read[export.DestinationRule](t, `
metadata: {namespace: production, name: `+name+`}
spec: {host: "`+host+`", trafficPolicy: {loadBalancer: {localityLbSetting: `+setting+`}}}
`)
}

// TestRoutingRules: what a DestinationRule says of localities holds for the same service in DNS.
func TestRoutingRules(t *testing.T) {
	const share = `{distribute: [{from: "us-central1/*", to: {"us-central1/*": 80, "us-west1/*": 20}}]}`
	shared := locality.Rules{Distribute: []locality.Distribute{{From: "us-central1/*", To: map[string]uint32{"us-central1/*": 80, "us-west1/*": 20}}}}
	for name, test := range map[string]struct {
		host, setting string
		match         string
		want          locality.Rules
		says          string
	}{
		"distribute":           {"order.production.global", share, "production/order", shared, ""},
		"in an MCS zone":       {"order.production.svc.clusterset.local", share, "production/order", shared, ""},
		"of a whole namespace": {"*.production.global", share, "production/*", shared, ""},
		"failover": {
			"order.production.global", "{failover: [{from: us-west1, to: us-east1}, {from: us-east1, to: us-west1}]}", "production/order",
			locality.Rules{Failover: []locality.Failover{{From: "us-west1", To: []string{"us-east1"}}, {From: "us-east1", To: []string{"us-west1"}}}},
			"",
		},
		"localities don't count": {
			"order.production.global", "{enabled: false}", "production/order", locality.Rules{Distribute: []locality.Distribute{{From: "*", To: map[string]uint32{"*": 100}}}}, "",
		},
		"priorities":                 {"order.production.global", "{failoverPriority: [topology.kubernetes.io/region]}", "", locality.Rules{}, "failoverPriority is not used"},
		"a host of the cluster":      {"order.production.svc.cluster.local", share, "", locality.Rules{}, ""},
		"a short name":               {"order", share, "", locality.Rules{}, ""},
		"all hosts":                  {"*", share, "", locality.Rules{}, ""},
		"another namespace":          {"order.shop.global", share, "", locality.Rules{}, "not used: rules for names of namespace shop must be in that namespace"},
		"less than all clients":      {"order.production.global", `{distribute: [{from: "*", to: {"a/*": 80}}]}`, "", locality.Rules{}, "not used: distribute[0].to: weights sum up to 80, want 100"},
		"a weight beyond all bounds": {"order.production.global", `{distribute: [{from: "*", to: {"a/*": 4294967396}}]}`, "", locality.Rules{}, "want percent from 1 to 100"},
		"a region that is none":      {"order.production.global", "{failover: [{from: us-west1/a, to: us-east1}]}", "", locality.Rules{}, "not used: failover[0].from"},
	} {
		t.Run(name, func(t *testing.T) {
			var says []string
			got := export.RoutingRules([]*export.DestinationRule{rule(t, "a", test.host, test.setting)}, &export.Options{}, func(_ *export.DestinationRule, problems, notes []string) {
				says = slices.Concat(problems, notes)
			})
			require.Equal(t, test.says != "", len(says) > 0, says)
			require.Contains(t, strings.Join(says, "; "), test.says)
			if test.match == "" {
				require.Empty(t, got)
				return
			}
			require.Equal(t, []export.RoutingRule{{Override: locality.Override{Match: test.match, Rules: test.want}, By: "DestinationRule production/a"}}, got)
		})
	}
	t.Run("the order", func(t *testing.T) {
		wide, young, old := rule(t, "a", "*.production.global", share), rule(t, "b", "order.production.global", share), rule(t, "c", "order.production.global", share)
		young.CreationTimestamp, old.CreationTimestamp = metav1.Unix(200, 0), metav1.Unix(100, 0)
		some := rule(t, "d", "user.production.global", share)
		some.Spec.WorkloadSelector = &export.WorkloadSelector{}
		says := map[string]string{}
		var by []string
		for _, r := range export.RoutingRules([]*export.DestinationRule{wide, young, old, some}, &export.Options{}, func(r *export.DestinationRule, problems, notes []string) {
			says[r.Name] = strings.Join(slices.Concat(problems, notes), "; ")
		}) {
			by = append(by, r.By)
		}
		require.Equal(t, []string{"DestinationRule production/c", "DestinationRule production/a"}, by)
		require.Equal(t, map[string]string{
			"a": "", "b": "not used: DestinationRule production/c is older and for the same host", "c": "",
			"d": "not used: it has a workloadSelector, and DNS can't distinguish clients",
		}, says)
	})
}

// TestProbes: a WorkloadGroup says how its machines are checked, unless another writer does.
func TestProbes(t *testing.T) {
	group := func(probe string) *export.WorkloadGroup {
		return read[export.WorkloadGroup](t, "metadata: {namespace: production, name: machines}\nspec: {metadata: {labels: {app: billing}}, probe: "+probe+"}")
	}
	for name, test := range map[string]struct {
		probe, annotation string
		change            func(*export.WorkloadEntry)
		want              string
	}{
		"HTTP":                     {probe: "{httpGet: {path: /health, port: 8081}}", want: "http 192.0.2.20:8081 /health"},
		"HTTPS":                    {probe: "{httpGet: {scheme: HTTPS, port: 8081}}", want: "https 192.0.2.20:8081 /"},
		"TCP":                      {probe: "{tcpSocket: {port: 5432}}", want: "tcp 192.0.2.20:5432 "},
		"gRPC":                     {probe: "{grpc: {port: 5433}}", want: "tcp 192.0.2.20:5433 "},
		"a command on the machine": {probe: "{exec: {command: [true]}}"},
		"none":                     {probe: "null"},
		"an annotation wins":       {probe: "{tcpSocket: {port: 5432}}", annotation: "tcp:80", want: "tcp 192.0.2.20:80 "},
		"another group's machines": {probe: "{tcpSocket: {port: 5432}}", change: func(w *export.WorkloadEntry) { w.Labels["app"] = "other" }},
		"Istio's agent checks it": {probe: "{tcpSocket: {port: 5432}}", change: func(w *export.WorkloadEntry) {
			w.Status.Conditions = []export.Condition{{Type: "Healthy", Status: "True"}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			e := read[export.ServiceEntry](t, `
metadata: {namespace: production, name: billing, annotations: {isthmus.dev/export: "true"}}
spec:
  hosts: [billing.production.global]
  resolution: STATIC
  ports: [{number: 8080, name: http}]
  workloadSelector: {labels: {app: billing}}
`)
			if test.annotation != "" {
				e.Annotations[export.AnnotationCheck] = test.annotation
			}
			w := read[export.WorkloadEntry](t, "metadata: {namespace: production, name: vm, labels: {app: billing}}\nspec: {address: 192.0.2.20}")
			if test.change != nil {
				test.change(w)
			}
			asked := ""
			got := export.BuildEntries(export.EntryInput{
				Entries:   []*export.ServiceEntry{e},
				Workloads: func() []*export.WorkloadEntry { return []*export.WorkloadEntry{w} },
				Groups:    func() []*export.WorkloadGroup { return []*export.WorkloadGroup{group(test.probe)} },
				Down: func(c discovery.EndpointCheck) bool {
					kind := c.Check.String()
					if c.Secure {
						kind += "s"
					}
					asked = kind + " " + c.Endpoint.String() + " " + c.Path
					return true
				},
			})
			require.Equal(t, test.want, asked)
			require.Equal(t, test.want != "" || w.Labels["app"] == "other", got[0].Service.Ready() == 0)
			require.Equal(t, test.annotation, e.Annotations[export.AnnotationCheck], "objects are not changed")
		})
	}
}

// TestServiceEntryForAService: its owner is notified how to export the Service under the same hosts.
func TestServiceEntryForAService(t *testing.T) {
	e := read[export.ServiceEntry](t, `
metadata: {namespace: production, name: everywhere, annotations: {isthmus.dev/export: "true"}}
spec:
  hosts: [users.api.example.com, user-service.production.global]
  location: MESH_INTERNAL
  resolution: DNS
  ports: [{name: http, number: 80, protocol: HTTP}]
  endpoints: [{address: user-service.production.svc.cluster.local}]
`)
	got := buildEntry(export.Options{}, nil, e)
	require.Contains(t, strings.Join(finding.Texts(got.Problems), "; "),
		`user-service.production.svc.cluster.local is a Service: remove the ServiceEntry, and give that Service the annotation `+
			`isthmus.dev/export: "true" and isthmus.dev/aliases: users.api.example.com`)
}

func TestOutlierDetection(t *testing.T) {
	for _, tt := range []struct {
		setting  string
		failures int // -1: the rule is not used
		ejection time.Duration
		finding  string
	}{
		{"{}", 5, 30 * time.Second, ""},
		{"{consecutive5xxErrors: 7, interval: 5m, baseEjectionTime: 15m, maxEjectionPercent: 100}", 7, 15 * time.Minute, ""},
		{"{consecutive5xxErrors: 7, consecutiveGatewayErrors: 2}", 2, 30 * time.Second, "2 applies to all failures"},
		{"{consecutive5xxErrors: 0, consecutiveGatewayErrors: 9}", 9, 30 * time.Second, ""},
		{"{consecutive5xxErrors: 0}", 0, 30 * time.Second, ""},
		{"{consecutiveErrors: 3}", 3, 30 * time.Second, "Istio ignores it"},
		{"{splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 0}", 0, 30 * time.Second, "Istio then uses 5"},
		{"{splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 8, consecutive5xxErrors: 1}", 8, 30 * time.Second, "8 applies to all failures"},
		{"{baseEjectionTime: 48h}", 5, time.Hour, "baseEjectionTime is limited to 1h"},
		{"{maxEjectionPercent: 10}", 5, 30 * time.Second, "are not used"},
		{"{baseEjectionTime: soon}", -1, 0, `not used: baseEjectionTime "soon" is not a duration`},
		{`{consecutive5xxErrors: "3"}`, -1, 0, "spec.trafficPolicy.outlierDetection.consecutive5xxErrors is string, want uint32"},
		{"[]", -1, 0, "spec.trafficPolicy.outlierDetection is array, want struct"},
	} {
		t.Run(tt.setting, func(t *testing.T) {
			r := read[export.DestinationRule](t, "metadata: {namespace: shop, name: a}\nspec: {host: web.shop.global, trafficPolicy: {outlierDetection: "+tt.setting+"}}")
			got := export.RoutingRules([]*export.DestinationRule{r}, &export.Options{}, func(_ *export.DestinationRule, problems, notes []string) {
				findings := strings.Join(slices.Concat(problems, notes), "; ")
				require.Equal(t, tt.finding == "", findings == "", findings)
				require.Contains(t, findings, tt.finding)
			})
			if tt.failures < 0 {
				require.Empty(t, got)
				return
			}
			want := locality.Outliers{Failures: &tt.failures, Ejection: tt.ejection}
			if strings.Contains(tt.setting, "consecutive5xxErrors: 0, consecutiveGatewayErrors") {
				want.Tolerates = locality.TolerateServerErrors
			}
			require.Equal(t, locality.Rules{Outliers: &want}, got[0].Rules)
		})
	}
}

func TestToleratedErrors(t *testing.T) {
	for setting, want := range map[string]locality.Tolerated{
		"{consecutiveGatewayErrors: 5}":                                   "",
		"{consecutive5xxErrors: 0, consecutiveGatewayErrors: 5}":          locality.TolerateServerErrors,
		"{consecutive5xxErrors: 0, splitExternalLocalOriginErrors: true}": locality.TolerateResponses,
	} {
		r := read[export.DestinationRule](t, "metadata: {namespace: shop, name: a}\nspec: {host: web.shop.global, trafficPolicy: {outlierDetection: "+setting+"}}")
		got := export.RoutingRules([]*export.DestinationRule{r}, &export.Options{}, func(*export.DestinationRule, []string, []string) {})
		require.Equal(t, want, got[0].Outliers.Tolerates, setting)
	}
}
