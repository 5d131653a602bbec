package deploy_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/gosource"
)

// The user's pages.
var (
	docs            = filepath.Join("..", "docs")
	troubleshooting = filepath.Join(docs, "troubleshooting.md")
)

// goSources returns the concatenated non-test Go files of dirs.
func goSources(t *testing.T, dirs ...string) string {
	t.Helper()
	var text strings.Builder
	for _, dir := range dirs {
		require.NoError(t, filepath.WalkDir(filepath.Join("..", dir), func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			data, err := os.ReadFile(path)
			text.Write(data)
			return err
		}))
	}
	return text.String()
}

// TestQuotedMessagesExist checks that the messages quoted in the documentation exist in the code.
func TestQuotedMessagesExist(t *testing.T) {
	code := goSources(t, gosource.ProductDirs...)
	read := func(page string) string {
		data, err := os.ReadFile(page)
		require.NoError(t, err)
		return strings.Join(strings.Fields(string(data)), " ") // a message may stand on two lines
	}
	data := read(troubleshooting)
	quoted := regexp.MustCompile("`(\"[^\"`]+\")`").FindAllStringSubmatch(data+read("README.md"), -1)
	require.Greater(t, len(quoted), 10)
	for _, m := range quoted {
		require.Contains(t, code, m[1])
	}
	for _, part := range []string{"does not chain to a trusted root", "would not restart with its current Corefile", "can't be changed safely and was left unchanged", "not applied: "} { // of errors, and of status
		require.Contains(t, data, strings.TrimSpace(strings.TrimSuffix(part, ": ")))
		require.Contains(t, code, part)
	}
}

// TestEventReasonsAreDocumented checks that the troubleshooting page names every Event reason and condition.
func TestEventReasonsAreDocumented(t *testing.T) {
	page, err := os.ReadFile(troubleshooting)
	require.NoError(t, err)
	code := goSources(t, gosource.ProductDirs...)
	reasons := regexp.MustCompile(`(?:EventType\w+, (?:Reason: )?|Condition\{Type: )"(\w+)"`).FindAllStringSubmatch(code, -1)
	require.Greater(t, len(reasons), 24)
	for _, m := range reasons {
		assert.True(t, strings.Contains(string(page), "`"+m[1]+"`"), m[1])
	}
}

// TestAlertsHaveRunbooks checks that each alert links to its own entry in the troubleshooting page, and that each entry has an alert.
func TestAlertsHaveRunbooks(t *testing.T) {
	const url = "https://github.com/isthmus-dns/isthmus/blob/main/docs/troubleshooting.md#"
	var rules struct {
		Spec struct {
			Groups []struct {
				Rules []struct {
					Alert       string
					Annotations map[string]string
				}
			}
		}
	}
	readYAML(t, filepath.Join("overlays", "monitoring", "rules.yaml"), &rules)
	var alerts []string
	for _, group := range rules.Spec.Groups {
		for _, rule := range group.Rules {
			if rule.Alert == "" { // a recording rule
				continue
			}
			alerts = append(alerts, rule.Alert)
			assert.Equal(t, url+strings.ToLower(rule.Alert), rule.Annotations["runbook_url"])
			assert.NotEmpty(t, rule.Annotations["runbook"], "%s: users' templates may read it", rule.Alert)
		}
	}
	require.NotEmpty(t, alerts)

	page, err := os.ReadFile(troubleshooting)
	require.NoError(t, err)
	_, entries, _ := strings.Cut(string(page), "\n## Alerts\n")
	entries, _, _ = strings.Cut(entries, "\n## ")
	var headings []string
	for _, entry := range strings.Split(entries, "\n### ")[1:] {
		heading, text, _ := strings.Cut(entry, "\n")
		headings = append(headings, heading)
		meaning, fix, _ := strings.Cut(text, "\n**Fix:** ")
		assert.NotEmpty(t, strings.TrimSpace(meaning), "%s: what it means", heading)
		assert.Regexp(t, "`[^`]+`|\\]\\(", fix, "%s: a fix with something to type, or with a link", heading)
	}
	require.ElementsMatch(t, alerts, headings, "list A is in rules.yaml, list B in docs/troubleshooting.md")
}

// statusSources parses the files that produce the findings of `isthmus status`.
func statusSources(t *testing.T) (parsed []*ast.File) {
	files, err := filepath.Glob("../internal/status/*.go")
	require.NoError(t, err)
	files = append(files, "../internal/status/clusterdns/clusterdns.go", "../routing/probe/snapshot.go", "../gossip/join.go",
		"../gossip/replica/archive.go", "../gossip/replica/network.go", "../gossip/replica/internal/exchange/pulls.go",
		"../gossip/transport/duplicate_detector.go")
	files = append(files, "../internal/status/clusterdns/cache.go", "../discovery/policy/site.go",
		"../discovery/export/entryports.go", "../discovery/istio/workloadentry.go", "../gossip/replica/internal/publisher/omit.go")
	files = append(files, "../internal/status/clusterdns/agents.go", "../gossip/replica/internal/store/quota.go")
	files = append(files, "../internal/status/clusterdns/census.go", "../internal/cli/install/kubeclient/workloads.go")
	for _, name := range files {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
			require.NoError(t, err)
			parsed = append(parsed, file)
		}
	}
	return parsed
}

// findingArguments returns the code and the text of a call that makes a finding, and nil for any other call.
func findingArguments(call *ast.CallExpr) (code, text ast.Node) {
	switch types.ExprString(call.Fun) {
	case "f.add", "f.note", "add": // a code, a cluster, a remedy and the text
		if len(call.Args) > 3 { // or it is another function of that name
			return call.Args[0], call.Args[3]
		}
	case "finding.New", "note":
		return call.Args[0], call.Args[1]
	}
	return nil, nil
}

// TestStatusCodesAreDocumented checks that the API's page lists exactly the codes of `isthmus status`.
func TestStatusCodesAreDocumented(t *testing.T) {
	name := regexp.MustCompile(`^(?:"|finding\.)(\w+)"?$`) // a constant has the name of its value
	produced := map[string]bool{}
	for _, file := range statusSources(t) {
		for n := range ast.Preorder(file) {
			var code ast.Node
			if call, ok := n.(*ast.CallExpr); ok {
				code, _ = findingArguments(call)
			} else if field, ok := n.(*ast.KeyValueExpr); ok && types.ExprString(field.Key) == "Code" {
				code = field.Value
			}
			if expr, ok := code.(ast.Expr); ok {
				if m := name.FindStringSubmatch(types.ExprString(expr)); m != nil {
					produced[m[1]] = true
				}
			}
		}
	}
	page, err := os.ReadFile(filepath.Join(docs, "http-api.md"))
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n#### Codes\n")
	section, _, _ = strings.Cut(section, "\n#")
	documented := map[string]bool{}
	for _, m := range regexp.MustCompile("`([A-Z]\\w+)`").FindAllStringSubmatch(section, -1) {
		documented[m[1]] = true
	}
	require.Greater(t, len(produced), 40)
	require.Equal(t, produced, documented)
}

// findingTextAndRemedy returns the text and the remedy of a call or literal that makes a finding. Either may be nil.
func findingTextAndRemedy(n ast.Node) (text, remedy ast.Node) {
	switch n := n.(type) {
	case *ast.CallExpr:
		if _, text = findingArguments(n); text != nil && types.ExprString(n.Fun) != "finding.New" {
			remedy = n.Args[2]
		}
	case *ast.CompositeLit:
		fields := map[string]ast.Node{}
		for _, element := range n.Elts {
			if field, ok := element.(*ast.KeyValueExpr); ok {
				fields[types.ExprString(field.Key)] = field.Value
			}
		}
		text, remedy = fields["Text"], fields["Remedy"]
	}
	if literal, ok := remedy.(*ast.BasicLit); ok && literal.Value == `""` {
		remedy = nil
	}
	return text, remedy
}

// searchPhrase returns the longest constant part of the string literals in text, or "" if it has none.
func searchPhrase(t *testing.T, text ast.Node) (phrase string) {
	t.Helper()
	for n := range ast.Preorder(text) {
		if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			format, err := strconv.Unquote(literal.Value)
			require.NoError(t, err)
			for _, part := range regexp.MustCompile("%[a-z]|[`:,]").Split(format, -1) {
				if part = strings.Trim(part, " ()"); len(part) > len(phrase) {
					phrase = part
				}
			}
		}
	}
	return phrase
}

// TestStatusMessagesHaveRemedyOrAreDocumented checks that each message of `isthmus status` is created with a remedy, or is in
// the troubleshooting page.
func TestStatusMessagesHaveRemedyOrAreDocumented(t *testing.T) {
	data, err := os.ReadFile(troubleshooting)
	require.NoError(t, err)
	page := strings.Join(strings.Fields(string(data)), " ") // a message may stand on two lines
	withRemedy := 0
	for _, file := range statusSources(t) {
		for n := range ast.Preorder(file) {
			switch text, remedy := findingTextAndRemedy(n); {
			case text == nil:
			case remedy != nil:
				withRemedy++
			default:
				phrase := searchPhrase(t, text)
				assert.True(t, strings.Contains(page, phrase), "%q needs a remedy, or an entry in %s", phrase, troubleshooting)
			}
		}
	}
	require.Greater(t, withRemedy, 40)
}

// TestMetricsExist checks that the metrics and reason labels in the rules and documentation exist in the code.
func TestMetricsExist(t *testing.T) {
	code := goSources(t, gosource.ProductDirs...)
	var files []string
	for _, pattern := range []string{"*.md", filepath.Join(docs, "*.md"), filepath.Join("overlays", "monitoring", "*.yaml")} {
		found, err := filepath.Glob(pattern)
		require.NoError(t, err)
		files = append(files, found...)
	}
	names, reasons := map[string]bool{}, map[string]bool{}
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, name := range regexp.MustCompile(`\b(?:coredns_)?isthmus_[a-z_]+\b`).FindAllString(string(data), -1) {
			names[strings.TrimSuffix(strings.TrimSuffix(name, "_bucket"), "_count")] = true // of a histogram
		}
		for _, m := range regexp.MustCompile(`\{reason=~?"([^"]+)"\}`).FindAllStringSubmatch(string(data), -1) {
			for _, reason := range strings.Split(strings.ReplaceAll(m[1], `\|`, "|"), "|") {
				reasons[reason] = true
			}
		}
	}
	require.Greater(t, len(names), 8)
	for name := range names {
		require.True(t, strings.Contains(code, `"`+name+`"`) || isComposedMetric(t, name), name)
	}
	require.Greater(t, len(reasons), 2)
	for reason := range reasons {
		require.Contains(t, code, `"`+reason+`"`)
	}
}

// TestRulesKeepClusterLabel checks that aggregations use `without` instead of `by`, because a shared Prometheus
// distinguishes clusters by a label of unknown name.
func TestRulesKeepClusterLabel(t *testing.T) {
	var rules struct {
		Spec struct {
			Groups []struct {
				Rules []struct{ Alert, Expr string }
			}
		}
	}
	readYAML(t, filepath.Join("overlays", "monitoring", "rules.yaml"), &rules)
	alerts := map[string]string{}
	for _, group := range rules.Spec.Groups {
		for _, rule := range group.Rules {
			alerts[rule.Alert] = rule.Expr
			require.NotRegexp(t, `\b(sum|min|max|avg|count|group)\s*(by\b|\()`, rule.Expr, rule.Alert)
		}
	}
	for _, name := range []string{"IsthmusNotOnePublisher", "IsthmusAgentDown", "IsthmusServiceUnreachable"} {
		require.Contains(t, alerts, name)
	}
}

// isComposedMetric reports whether the package that a metric's prefix stands for contains the rest of its name:
// coredns_isthmus_ is the plugin, and isthmus_kube_ is discovery/kube.
func isComposedMetric(t *testing.T, name string) bool {
	t.Helper()
	if rest, ok := strings.CutPrefix(name, "coredns_isthmus_"); ok {
		return strings.Contains(goSources(t, filepath.Join("plugin", "isthmus")), `"`+rest+`"`)
	}
	subsystem, rest, _ := strings.Cut(strings.TrimPrefix(name, "isthmus_"), "_")
	dir := filepath.Join("discovery", subsystem)
	if _, err := os.Stat(filepath.Join("..", dir)); err != nil {
		return false
	}
	return strings.Contains(goSources(t, dir), `"`+rest+`"`)
}

// TestLinksResolve checks that relative links point to existing files and headings.
func TestLinksResolve(t *testing.T) {
	var pages []string
	patterns := []string{"../*.md", "*.md", filepath.Join(docs, "*.md"), "examples/*/*.md", "../*/README.md", "../*/*/README.md"}
	for _, pattern := range patterns {
		found, err := filepath.Glob(pattern)
		require.NoError(t, err)
		pages = append(pages, found...)
	}
	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	for _, page := range pages {
		data, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, m := range link.FindAllStringSubmatch(string(data), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), filepath.FromSlash(file))
			}
			_, err := os.Stat(target)
			require.NoError(t, err, "%s: %s", page, m[1])
			if anchor != "" {
				require.Contains(t, anchors(t, target), anchor, "%s: %s", page, m[1])
			}
		}
	}
}

// releasedLinks are in the messages, the chart and the alerts of the previous release, which still runs when the manual has changed.
var releasedLinks = `
	deploy/README.md docs/access-control.md docs/annotations.md docs/backup.md#replace-a-lost-ca docs/certificates.md#rotate-the-root-ca
	docs/failover.md#clients-with-a-nodes-address docs/failover.md#with-helm-or-git docs/gateways.md#add-the-tunnel docs/http-api.md
	docs/operation.md docs/operation-reference.md docs/outages.md#dead-nodes docs/platforms.md
	docs/private-clusters.md#connect-ipv4-and-ipv6-clusters docs/published-hosts.md docs/recipes.md docs/replace-and-restore.md
	docs/routed-services.md docs/routing-reference.md docs/security.md docs/stateful-services.md docs/troubleshooting.md
	docs/watcher.yaml.md#virtual-ips docs/without-kubernetes.md
` + regexp.MustCompile(`\w+`).ReplaceAllString(releasedRunbooks, "docs/troubleshooting.md#isthmus$0")

const releasedRunbooks = `
	accesslogdropped addressestaken agentdown agentstale callsfail certificateexpires clusterdropped clustersilent configbroken
	configneedsrestart cutoff flooded gatewaydown gatewaysetproblem incomplete nameserversdown nameserverstale nameslost networksoverlap
	nostandby notonepublisher podliststale podsstopped publishedhostunavailable relayatlimit relayunreachable removalsheld requestsfail
	servicetruncated serviceunavailable serviceunreachable tunneldown twopublishers untrusted`

// quotedHeading is a heading that a message tells the reader to look for.
type quotedHeading struct{ page, heading string }

// releasedHeadings are those that the previous release quotes.
var releasedHeadings = []quotedHeading{
	{"deploy/README.md", "Configure DNS forwarding"},
	{"deploy/README.md", "Remove DNS forwarding"},
	{"docs/certificates.md", "Rotate the root CA"},
	{"docs/operation.md", "Availability"},
	{"docs/operation-reference.md", "Limits"},
	{"docs/published-hosts.md", "Limits"},
	{"docs/replace-and-restore.md", "Replace a cluster"},
	{"docs/security.md", "Read access for teams"},
	{"docs/security.md", "Revoke certificates"},
}

// TestQuotedHeadingsExist checks that a reader finds each heading by searching its page. A renamed one stands there in quotes.
func TestQuotedHeadingsExist(t *testing.T) {
	all := slices.Clone(releasedHeadings)
	code := strings.ReplaceAll(goSources(t, gosource.ProductDirs...), `\"`, `"`)
	for _, m := range regexp.MustCompile(`"([A-Z][\w ]+)" in ((?:docs|deploy)/[\w.-]+\.md)`).FindAllStringSubmatch(code, -1) {
		all = append(all, quotedHeading{page: m[2], heading: m[1]})
	}
	require.Greater(t, len(all), len(releasedHeadings))

	for _, q := range all {
		text, err := os.ReadFile(filepath.Join("..", filepath.FromSlash(q.page)))
		require.NoError(t, err)
		assert.True(t, regexp.MustCompile(`(?m)^#+ `+q.heading+`$|"`+q.heading+`"`).Match(text), "%s lacks %q", q.page, q.heading)
	}
}

// TestLinksInMessagesResolve checks the pages and headings that the code, the manifests and the alerts name.
func TestLinksInMessagesResolve(t *testing.T) {
	text := releasedLinks + "\n" + goSources(t, gosource.ProductDirs...)
	require.NoError(t, filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasSuffix(path, ".go") || strings.HasSuffix(path, ".md") {
			return err
		}
		data, err := os.ReadFile(path)
		text += string(data)
		return err
	}))
	links := regexp.MustCompile(`(?:[^/\w]|isthmus/blob/main/)((?:docs|deploy)/[\w.-]+\.md)(?:#([\w-]+))?`).FindAllStringSubmatch(text, -1)
	require.Greater(t, len(links), len(strings.Fields(releasedLinks)))
	for _, m := range links {
		page := filepath.Join("..", filepath.FromSlash(m[1]))
		require.FileExists(t, page)
		if m[2] != "" {
			require.Contains(t, anchors(t, page), m[2], m[1])
		}
	}
}

var (
	headingLine = regexp.MustCompile(`^#+ (.*)`)
	notInAnchor = regexp.MustCompile(`[^\w\- ]`)
)

// anchors returns the anchors that GitHub generates for a page's headings.
func anchors(t *testing.T, page string) []string {
	t.Helper()
	data, err := os.ReadFile(page)
	require.NoError(t, err)
	var all []string
	for line := range strings.Lines(string(data)) {
		m := headingLine.FindStringSubmatch(line)
		if m == nil {
			continue
		}

		name := notInAnchor.ReplaceAllString(strings.ToLower(m[1]), "")
		all = append(all, strings.ReplaceAll(name, " ", "-"))
	}
	return all
}
