package httprule

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/suggest"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

const (
	maxAttempts = 10
	maxProblems = 8
)

// VirtualService is Istio's, as far as it is supported.
type VirtualService struct {
	Namespace string
	Zones     []string // of the services' names
	Spec      map[string]any
}

// Hosts returns the names that it is for. It has none if it is only for Istio's gateways.
func (v VirtualService) Hosts() (hosts []string) {
	if gateways, _ := v.Spec["gateways"].([]any); len(gateways) > 0 && !slices.Contains(gateways, any("mesh")) {
		return nil
	}
	all, ok := v.Spec["hosts"].([]any)
	if !ok { // Rules reports it
		all = []any{v.Spec["hosts"], v.Spec["host"]}
	}
	for _, host := range all {
		if name, ok := host.(string); ok {
			hosts = append(hosts, normalizeHost(name))
		}
	}
	return hosts
}

func normalizeHost(host string) string {
	return strings.ToLower(strings.TrimSuffix(strings.TrimSpace(host), "."))
}

// ParseHost returns the service, and perhaps the cluster, that a name in one of the zones stands for.
func (v VirtualService) ParseHost(host string) (_ Destination, ok bool) {
	for _, zone := range v.Zones {
		rest, inZone := strings.CutSuffix(host, "."+zone)
		switch labels := strings.Split(rest, "."); {
		case !inZone || slices.ContainsFunc(labels, func(l string) bool { return discovery.ValidLabel(l) != nil }):
		case len(labels) == 2:
			return Destination{Service: rest}, true
		case len(labels) == 3:
			return Destination{Service: labels[1] + "." + labels[2], Cluster: labels[0]}, true
		}
	}
	return Destination{}, false
}

// Rules converts it. Each problem names a field that is not used, and the consequence.
func (v VirtualService) Rules() (rules []Rule, problems []finding.Finding) {
	p := &parser{VirtualService: v, consequence: "it is ignored"}
	spec := p.object(field{"spec", v.Spec}, "hosts", "http", "gateways")
	p.list(spec.get("hosts"))
	for _, f := range p.list(spec.get("http")) {
		if rule, ok := p.rule(f); ok {
			rules = append(rules, rule)
		}
	}
	return rules, p.problems[:min(len(p.problems), maxProblems)]
}

// field is a JSON value with its path.
type field struct {
	path  string
	value any
}

func (f field) get(name string) field {
	fields, _ := f.value.(map[string]any)
	return field{fmt.Sprintf("%s.%.64s", f.path, name), fields[name]}
}

type parser struct {
	VirtualService
	consequence  string
	problems     []finding.Finding
	instructions int
}

func (p *parser) problem(f field, format string, args ...any) {
	found := finding.New(finding.RuleInvalid, "%s %s (%s)", f.path, fmt.Sprintf(format, args...), p.consequence)
	word, _ := f.value.(string)
	p.problems = append(p.problems, found.About(finding.Word(cmp.Or(word, f.path[strings.LastIndex(f.path, ".")+1:]+":"))))
}

// succeeds reports whether a part has no problems, which would have that consequence.
func (p *parser) succeeds(consequence string, parse func()) bool {
	before, outer := len(p.problems), p.consequence
	p.consequence = consequence
	parse()
	p.consequence = outer
	return len(p.problems) == before
}

func as[T any](p *parser, f field, want string) T {
	value, ok := f.value.(T)
	if !ok && f.value != nil {
		p.problem(f, "must be %s", want)
	}
	return value
}

func (p *parser) text(f field) string { return as[string](p, f, "a string in quotes") }

func (p *parser) keys(f field) []string {
	return slices.Sorted(maps.Keys(as[map[string]any](p, f, "a mapping")))
}

func (p *parser) object(f field, supported ...string) field {
	for _, name := range p.keys(f) {
		if !slices.Contains(supported, name) {
			p.problem(f.get(name), "is not supported: %s", suggest.Instead(name, supported))
		}
	}
	return f
}

func (p *parser) list(f field) (items []field) {
	for i, item := range as[[]any](p, f, "a list") {
		items = append(items, field{fmt.Sprintf("%s[%d]", f.path, i), item})
	}
	return items
}

func (p *parser) number(f field, most int) int {
	n, err := strconv.Atoi(fmt.Sprint(f.value))
	if f.value != nil && (err != nil || n < 0 || n > most) {
		p.problem(f, "must be a number from 0 to %d", most)
		return 0
	}
	return n
}

func (p *parser) duration(f field) time.Duration {
	d, err := time.ParseDuration(fmt.Sprint(f.value))
	if f.value != nil && (err != nil || d < 0) {
		p.problem(f, "must be a duration such as 500ms or 2s")
		return 0
	}
	return d
}

// otherActions are Istio's fields of a rule that have no influence on which requests match.
var otherActions = strings.Fields("rewrite fault mirror mirrors mirrorPercent mirrorPercentage corsPolicy headers")

func (p *parser) rule(f field) (r Rule, ok bool) {
	supported := []string{"name", "match", "route", "timeout", "retries"}
	for _, name := range otherActions {
		if f.get(name).value != nil {
			p.problem(f.get(name), "is not supported")
			supported = append(supported, name)
		}
	}
	var matches []field
	ok = p.succeeds("the rule is skipped", func() { // an unknown field may be a misspelt match
		matches = p.list(p.object(f, supported...).get("match"))
		for _, d := range p.list(f.get("route")) {
			r.Route = append(r.Route, p.destination(d))
		}
		if len(r.Route) == 0 {
			p.problem(f.get("route"), "needs a destination")
		}
	})
	for _, m := range matches {
		var match Match
		if p.succeeds("this match never applies", func() { match = p.match(m) }) {
			r.Matches = append(r.Matches, match)
		}
	}
	r.Name = fmt.Sprintf("%.64s", cmp.Or(p.text(f.get("name")), strings.TrimPrefix(f.path, "spec.")))
	r.Timeout, r.Retries = p.duration(f.get("timeout")), p.retries(f.get("retries"))
	return r, ok && (len(matches) == 0 || len(r.Matches) > 0)
}

func (p *parser) match(f field) Match {
	if p.object(f, "name", "uri", "method", "headers"); f.value == nil {
		p.problem(f, "is empty")
	}
	m := Match{}
	for _, key := range p.keys(f) {
		switch value := f.get(key); {
		case value.value == nil:
			p.problem(value, "is empty")
		case key == "uri":
			m = append(m, Condition{FieldPath, p.pattern(value)})
		case key == "method":
			m = append(m, Condition{FieldMethod, p.pattern(value)})
		case key == "headers":
			for _, name := range p.keys(value) {
				m = append(m, Condition{p.headerField(value.get(name), name), p.pattern(value.get(name))})
			}
		}
	}
	return m
}

// headerField returns the Field for a key of a match's headers.
func (p *parser) headerField(f field, name string) string {
	switch {
	case name == ":authority":
		return fieldHost
	case strings.HasPrefix(name, ":") && name != FieldPath && name != FieldMethod:
		p.problem(f, "is not supported: of the pseudo-headers, only :authority, :method and :path are")
	}
	return http.CanonicalHeaderKey(name)
}

// pattern converts a StringMatch. An empty one matches any value.
func (p *parser) pattern(f field) *Pattern {
	expr := ""
	kinds, _ := p.object(f, "exact", "prefix", "regex").value.(map[string]any)
	switch exact, prefix, regex := f.get("exact"), f.get("prefix"), f.get("regex"); {
	case len(kinds) > 1:
		p.problem(f, "must have only one of exact, prefix and regex")
	case exact.value != nil:
		expr = "^" + regexp.QuoteMeta(p.text(exact)) + "$"
	case prefix.value != nil:
		expr = "^" + regexp.QuoteMeta(p.text(prefix))
	case regex.value != nil:
		expr = p.regex(regex)
	case len(kinds) > 0 || f.value == nil:
		p.problem(f, "needs a value for exact, prefix or regex")
	}
	if _, err := regexp.Compile(expr); err != nil {
		p.problem(f, "is invalid: %.100v", err)
	}
	return &Pattern{text: expr}
}

func (p *parser) regex(f field) string {
	text := p.text(f)
	if p.instructions <= maxInstructions { // beyond that, parsing is wasted
		size, err := checkRegex(text)
		if err != nil {
			p.problem(f, "%v", err)
			return ""
		}
		p.instructions += size
	}
	if p.instructions > maxInstructions {
		p.problem(f, "makes the regular expressions too complex: use exact or prefix")
		return ""
	}
	return regexPrefix + text + ")$"
}

func (p *parser) destination(f field) Destination {
	to := p.object(p.object(f, "destination", "weight").get("destination"), "host", "port")
	host := normalizeHost(p.text(to.get("host")))
	if !strings.Contains(host, ".") {
		host += "." + p.Namespace + ".svc.cluster.local"
	}
	d, ok := p.ParseHost(host)
	if service, cluster, pinned := strings.Cut(host, ".svc.cluster."); pinned {
		d, ok = p.ParseHost(cluster + "." + service + "." + p.Zones[0])
		if ok = ok && d.Cluster == cluster; cluster == "local" {
			d.Cluster, d.Local = "", true
		}
	}
	switch namespace, _ := discovery.Key(d.Service).Split(); {
	case !ok && slices.Contains(p.Hosts(), host): // an alias
	case !ok:
		p.problem(to.get("host"), "must be [CLUSTER.]NAME.NAMESPACE.%s or NAME.NAMESPACE.svc.cluster.CLUSTER", p.Zones[0])
	case namespace != p.Namespace: // or the rule's author could use the identity of its clients
		p.problem(to.get("host"), "must be a service of namespace %s", p.Namespace)
	}
	d.Port = uint16(p.number(p.object(to.get("port"), "number").get("number"), math.MaxUint16))
	d.Weight = uint32(p.number(f.get("weight"), 100_000))
	return d
}

// retryConditions are Envoy's. The empty ones always apply, or only announce numbers.
var retryConditions = map[string]Retries{
	"5xx":           {ServerErrors: true, NoResponse: true},
	"gateway-error": {Statuses: []int{502, 503, 504}, NoResponse: true},
	"reset":         {NoResponse: true},
	"retriable-4xx": {Statuses: []int{409}},

	"cancelled":          {GRPCCodes: []string{"1"}},
	"deadline-exceeded":  {GRPCCodes: []string{"4"}},
	"resource-exhausted": {GRPCCodes: []string{"8"}},
	"internal":           {GRPCCodes: []string{"13"}},
	"unavailable":        {GRPCCodes: []string{"14"}},

	"connect-failure": {}, "refused-stream": {}, "reset-before-request": {}, "retriable-status-codes": {},
}

func (p *parser) retries(f field) Retries {
	p.object(f, "attempts", "perTryTimeout", "retryOn")
	r := Retries{Attempts: p.number(f.get("attempts"), maxAttempts), PerTryTimeout: p.duration(f.get("perTryTimeout"))}
	if r.Attempts == 0 { // as in Istio, this disables the other fields too
		return Retries{}
	}
	on := f.get("retryOn")
	for name := range strings.FieldsSeq(strings.ReplaceAll(fmt.Sprint(cmp.Or(on.value, any("unavailable,cancelled"))), ",", " ")) {
		c, known := retryConditions[name]
		if status, _ := strconv.Atoi(name); status >= 400 && status < 600 {
			c.Statuses = []int{status}
		} else if !known {
			p.problem(on, "has the unknown condition %.40q: %s", name, suggest.Instead(name, slices.Sorted(maps.Keys(retryConditions))))
		}
		r.NoResponse, r.ServerErrors = r.NoResponse || c.NoResponse, r.ServerErrors || c.ServerErrors
		r.Statuses, r.GRPCCodes = append(r.Statuses, c.Statuses...), append(r.GRPCCodes, c.GRPCCodes...)
	}
	return r
}
