package httprule_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/internal/finding"
	"github.com/isthmus-dns/isthmus/internal/httprule"
)

const route = "route: [{destination: {host: web.shop.global}}]"

// convert returns the rules as a tunnel gets them, and the problems.
func convert(t *testing.T, rule string) (httprule.Set, string) {
	v := httprule.VirtualService{Namespace: "shop", Zones: []string{"global"}}
	if yaml.Unmarshal([]byte("{hosts: [web.shop.global], http: [{"+rule+"}]}"), &v.Spec) != nil {
		return nil, "no YAML"
	}
	rules, problems := v.Rules()
	set, err := httprule.Decode(httprule.Encode([]httprule.Host{{Service: "web.shop", By: "test", Rules: rules}}))
	require.NoError(t, err)
	return set, strings.Join(finding.Texts(problems), "; ")
}

func applies(set httprule.Set) bool {
	r := httptest.NewRequest(http.MethodPost, "/orders/1?q=2", nil)
	r.Header.Set("Plan", "gold")
	rule, by := set.Find("web.shop", r)
	return len(rule.Destinations()) > 0 && by != ""
}

func TestMatches(t *testing.T) {
	for match, want := range map[string]bool{
		"{uri: {exact: /orders/1}}":                           true,
		"{uri: {exact: /orders/.}}":                           false,
		"{uri: {prefix: /orders}, method: {exact: GET}}":      false,
		"{method: {exact: GET}}, {method: {regex: PUT|POST}}": true,
		"{uri: {regex: /orders|x}}":                           false,
		"{headers: {plan: {prefix: go}}}":                     true,
		"{headers: {plan: {}}}":                               true,
		"{headers: {other: {regex: '.*'}}}":                   false,
	} {
		set, problems := convert(t, "match: ["+match+"], "+route)
		require.Empty(t, problems)
		require.Equal(t, want, applies(set), match)
	}
}

func TestInvalidRuleMatchesNoMore(t *testing.T) {
	for rule, want := range map[string]string{
		"match: [{queryParams: {q: {exact: x}}}], " + route:              "spec.http[0].match[0].queryParams is not supported",
		"matches: [{uri: {exact: /x}}], " + route:                        `did you mean "match"?`,
		"match: {uri: {exact: /x}}, " + route:                            "must be a list",
		"match: [{uri: /x}], " + route:                                   "must be a mapping",
		"match: [{headers: }], " + route:                                 "is empty",
		"match: [{headers: {plan: {exact: true}}}], " + route:            "a string in quotes",
		"match: [{uri: {regex: 'x)|(.*'}}], " + route:                    "not RE2",
		"match: [{uri: {regex: '(abcd|.*){1,1000}'}}], " + route:         "too complex",
		"route: [{destination: {host: web.shop.global, subset: v2}}]":    "subset is not supported",
		"route: [{destination: {host: ledger.bank.global}}]":             "must be a service of namespace shop",
		"route: [{destination: {host: ledger.bank.svc.cluster.local}}]":  "must be a service of namespace shop",
		"route: [{destination: {host: example.com}}]":                    "must be [CLUSTER.]NAME",
		"route: [{destination: {host: web.shop.global}, weight: '20%'}]": "must be a number",
	} {
		set, problems := convert(t, rule)
		require.Contains(t, problems, want)
		require.False(t, applies(set), rule)
	}
}

func TestIgnoredFieldsAreNamed(t *testing.T) {
	set, problems := convert(t, route+", fault: {}, timeout: 5, retries: {attempts: 1, retryOn: '503, unavailible'}")
	require.True(t, applies(set))
	require.Regexp(t, `fault is not supported.*timeout must be a duration.*did you mean "unavailable"`, problems)
}

func TestRulesOfAnAlias(t *testing.T) {
	set := httprule.Set{"web.shop": {{By: "service", Rules: []httprule.Rule{{}}}, {By: "alias", Alias: "www.example.com", Rules: []httprule.Rule{{}}}}}
	for host, want := range map[string]string{"WWW.example.com:80": "alias", "web": "service"} {
		_, by := set.Find("web.shop", &http.Request{Host: host})
		require.Equal(t, want, by)
	}
}

func FuzzRules(f *testing.F) {
	f.Add("match: [{headers: {plan: {regex: g.*}}}], retries: {attempts: 2, retryOn: 5xx}, " + route)
	f.Add(`[{"Service":"web.shop","Rules":[{"Matches":[[{"Field":"Plan"}]],"Route":[{},{"weight":1}]}]}]`)
	f.Fuzz(func(t *testing.T, text string) {
		converted, _ := convert(t, text[:min(len(text), 4096)])
		decoded, _ := httprule.Decode(text)
		require.NotPanics(t, func() { applies(converted); applies(decoded) })
	})
}
