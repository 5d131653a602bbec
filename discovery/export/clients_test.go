package export_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
)

// verdicts returns the outcome for each client of a Service in east that has the annotation, unless that is "".
func verdicts(t *testing.T, annotation string, o export.Options, clients ...string) string {
	t.Helper()
	svc := service(annotate(export.AnnotationGateway, "tunnel"))
	if svc.Namespace = "shop"; annotation != "" {
		svc.Annotations[export.AnnotationClients] = annotation
	}
	got := export.Build(export.Input{Service: svc, Opts: o})
	require.NotNil(t, got.Service, got.Reason)
	var all []string
	for _, text := range clients {
		c, err := access.ParseClient(text)
		require.NoError(t, err)
		all = append(all, got.Service.Policy("east").Decide(c).Outcome)
	}
	return strings.Join(all, " ")
}

func TestClientRulesAndSettings(t *testing.T) {
	for _, test := range []struct {
		name, annotation string
		options          export.Options
		want             string // for west/shop/api, west/ads/api, west, and the local east/ads/api
	}{
		{"no annotation", "", export.Options{}, "allowed allowed allowed allowed"},
		{"list of clusters", "central", export.Options{}, "denied denied denied allowed"},
		{"list of clusters, checkLocalClients", "west", export.Options{CheckLocalClients: true}, "allowed allowed allowed denied"},
		{"namespace", "central, west/shop", export.Options{}, "allowed denied denied denied"},
		{"account in any cluster", "*/ads/api", export.Options{}, "denied allowed denied allowed"},
		{"invalid namespace", "central, west/Shop", export.Options{}, "denied denied denied denied"},
		{"trailing slash", "central, west/", export.Options{}, "denied denied denied denied"},
		{"space for a slash", "central, west shop", export.Options{}, "denied denied denied allowed"},
		{"default namespace", "", export.Options{DefaultClients: "namespace"}, "allowed denied denied denied"},
		{"default none", "", export.Options{DefaultClients: "none"}, "denied denied denied denied"},
		{"annotation overrides the default", "west", export.Options{DefaultClients: "none"}, "allowed allowed allowed allowed"},
		{"star overrides the default", "*", export.Options{DefaultClients: "none", CheckLocalClients: true}, "allowed allowed allowed allowed"},
		{"audit the default", "", export.Options{DefaultClients: "namespace", AuditClients: "default"}, "allowed audited audited audited"},
		{"auditing the default enforces annotations", "west/shop", export.Options{AuditClients: "default"}, "allowed denied denied denied"},
		{"audit all", "west/shop", export.Options{AuditClients: "all"}, "allowed audited audited audited"},
	} {
		t.Run(test.name, func(t *testing.T) {
			require.Equal(t, test.want, verdicts(t, test.annotation, test.options, "west/shop/api", "west/ads/api", "west", "east/ads/api"))
		})
	}
}

func TestInvalidRulesDoNotFallBackToTheDefault(t *testing.T) {
	got := export.Build(export.Input{Service: service(annotate(export.AnnotationClients, "west/*/api")), Opts: export.Options{AuditClients: "all"}})
	require.Equal(t, export.ReasonNoClients, got.Reason)
	require.Equal(t,
		[]string{`annotation isthmus.dev/clients: "west/*/api" has * as its namespace: a service account belongs to one, so write a rule for each namespace`},
		finding.Texts(got.Problems))
}

func TestNarrowRuleWithPlaintextGatewayWarns(t *testing.T) {
	for gateway, want := range map[string]int{"203.0.113.9": 1, "tunnel": 0} {
		got := export.Build(export.Input{Service: service(annotate(export.AnnotationClients, "west/shop", export.AnnotationGateway, gateway))})
		require.Equal(t, want, strings.Count(strings.Join(finding.Texts(got.Problems), ""), "cannot be enforced"), gateway)
	}
}
