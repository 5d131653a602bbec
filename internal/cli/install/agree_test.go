//go:build integration

package install

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"helm.sh/helm/v4/pkg/chart/common"
	commonutil "helm.sh/helm/v4/pkg/chart/common/util"
	chart "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/engine"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/isthmus-dns/isthmus/deploy"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/config"
)

// typedValues has what users type for each chart value, right and wrong, separated by " | ".
var typedValues = map[string]string{
	"via": `[hub=hub.example.net:443] | [hub] | [a=192.0.2.1:7947, "b=[2001:db8::1]:443"] | [hub.example.net:443] | [Hub=hub.example.net:443] | ["hub="] | ` +
		`[hub=hub.example.net] | [hub=h:0] | [hub=h:65536] | [west=h:1] | [a=h:1, a=i:1] | [a=h:1, b=h:1, c=h:1, d=h:1, e=h:1] | [hub=https://h:443] | [hub=H:1]`,
	"relay": `true | false`,
	"proxy": `{url: "http://p:3128"} | {url: "https://CORP%5Cu@p/", passwordSecret: s} | {url: "http://u@corp@p:1"} | {passwordSecret: s} | {url: "p:3128"} | {url: "socks5://p:1080"} | ` +
		`{url: "http://p:3128", passwordSecret: s} | {url: "http://u:secret@p"} | {url: 'http://CORP\u@p'} | {url: "http://p/wpad.dat"} | {url: "http://"} | {url: "http://p:x"} | {url: "http://p:1 "} | ` +
		`{url: "http://p:99999"} | {url: "http://p:0/"} | {url: "http://p:65535"} | {url: "http://[2001:db8::0]"}`,
	"tunnel": `{advertise: "t.example.net:443"} | {advertise: t.example.net} | {advertise: "tcp://t:443"} | {advertise: ":443"}`,
	"gossip": `{join: ["east.example.net:7946"]} | {join: [east.example.net., "[2001:db8::7]:7946", 192.0.2.7, host1]} | {join: ["2001:db8::7"]} | {join: ["a:1,b:1"]} | ` +
		`{join: ["East.example.net:7946"]} | {join: [203.0.113.700]} | {advertise: "w:70000"} | {advertise: "w.example.net:7946 "} | {advertise: "0.0.0.0:7946"}`,
	"uid":      `0f3a-11 | "a b"`,
	"network":  `vpc_1 | 10.0.0.0/8`,
	"locality": `us-west1/us-west1-a | a/b/c/d | us-west1/ | "us-west1/*"`,
	"forget":   `1h30m | 10m | 9m | 7d | 9000h | "24"`,
	"health":   `{interval: 10s, unhealthy: 2} | {interval: 1s, timeout: 200ms} | {interval: 1s} | {interval: 5ms} | {timeout: 6s} | {timeout: 0s} | {healthy: 0} | {timeout: 5s} | {timeout: 4400ms} | {timeout: 4401ms}`,
	"agent":    `{zones: [Corp.example., 10.in-addr.arpa]} | {zones: [a_b]}`,
	"gateways": `[{addresses: [192.0.2.1, "2001:db8::1"], port: 443}] | [{hostname: g.example.net}, {name: b, service: edge/gw}] | [{port: 443}] | [{addresses: ["192.0.2.1:443"]}] | ` +
		`[{addresses: [g.example.net]}] | [{hostname: 192.0.2.1}] | [{hostname: g, service: a/b}] | [{service: gw}] | [{hostname: g, port: 70000}] | [{hostname: g, name: Edge}] | [{addresses: [0.0.0.0]}]`,
	"expose": `tunnel | nodePort | {gateway: edge/gw} | {gateway: Edge/gw} | {loadBalancer: {sourceRanges: [198.51.100.0/24, "2001:db8::/32"]}} | ` +
		`{loadBalancer: {sourceRanges: [198.51.100.7]}} | {loadBalancer: {sourceRanges: []}} | {loadBalancer: {sourceRanges: [10.0.0.1/8]}} | ` +
		`{loadBalancer: {sourceRanges: [0.0.0.0/0, 192.0.2.1/32], class: service.k8s.aws/nlb}} | {loadBalancer: {class: a b}}`,
	"revoked": `[{cluster: east, issuedBefore: "2026-01-31T12:00:00Z"}, {cluster: a, serial: "1F:3a"}] | [{cluster: east}] | [{serial: 1f}] | [{cluster: east, issuedBefore: "2026-01-31"}] | ` +
		`[{cluster: east, serial: xyz}]`,
	"security": `{requireTunnel: true, keepIdentities: 1h} | {keepIdentities: 1s} | {trustedNamespaces: ["team-*"]} | {accessLog: some}`,
	"mcs":      `true | false`,
	"publish": `{zones: [{name: a.example, nameServers: [ns.example], ttl: 5, hosts: [{match: "*.a.example", namespaces: ["*"]}, {match: a.example, namespaces: [b]}]}]} | ` +
		`{zones: [{name: a.example., nameServers: [ns.example]}]} | {zones: [{name: a.example}]} | {zones: [{nameServers: [ns.example]}]} | ` +
		`{zones: [{name: a.example, nameServers: [192.0.2.1]}]} | {zones: [{name: a.example, nameServers: [ns.example], ttl: 3601}]} | ` +
		`{zones: [{name: a.example, nameServers: [ns.example], hosts: [{match: shop, namespaces: [shop]}]}]} | ` +
		`{zones: [{name: a.example, nameServers: [ns.example], hosts: [{match: shop.a.example}]}]} | ` +
		`{zones: [{name: a.example, nameServers: [ns.example], addressOverrides: [192.0.2.1]}]} | {rateLimit: 0} | {rateLimit: 10000000} | {rateLimit: -1} | ` +
		`{localities: [{locality: eu/a, cidrs: [192.0.2.0/24], countries: [DE], continents: [EU]}]} | {localities: [{locality: eu}]} | ` +
		`{localities: [{locality: eu, countries: [de]}]} | {localities: [{locality: eu, continents: [Europe]}]}`,
	"import": `{virtualIPs: always} | {virtualIPs: never} | {maxVirtualIPs: 0} | {clusters: {deny: [East]}} | {networks: {east: [10.0.0.1]}} | {owners: {shop: ["a,b"]}} | ` +
		`{clusters: {allow: ["prod-*"]}, owners: {shop: [east]}, networks: {}, rules: [{clusters: ["*"], namespaces: [shop]}]} | {rules: [{namespaces: [shop]}]} | ` +
		`{perCluster: ["shop/*"], externalServices: [a/b], owners: {shop.example: [a], "a-*": [b]}, clusters: {deny: []}} | {perCluster: [web.shop]} | {perCluster: [a/b-]} | {externalServices: ["*"]} | ` +
		`{owners: {"*.example": [a]}} | {owners: {shop/web: [a]}} | {owners: {shop: []}} | {networks: {a: []}} | {clusters: {allow: []}} | {rules: [{clusters: [a], namespaces: []}]} | ` +
		`{rules: [{clusters: [a], bytes: 1024MiB}, {clusters: [b], bytes: 1073741824}, {clusters: [c], octets: 4KiB}]} | {rules: [{clusters: [a], bytes: 4Mi}]} | ` +
		`{rules: [{clusters: [a], bytes: 2GiB}]} | {rules: [{clusters: [a], bytes: 0}]} | {rules: [{clusters: [a], octets: 1.5MiB}]} | ` +
		`{rules: [{clusters: [a], bytes: +4MiB}]} | {rules: [{clusters: [a], bytes: 4MiB, octets: 4MiB}]}`,
	"routing": `{closeAfter: 0s, order: latency} | {closeAfter: soon} | {services: [{match: a/b, outliers: {ejection: "30"}}]} | {closeAfter: 1ms} | {outliers: {ejection: 2h}} | ` +
		`{failover: [{from: a, to: [b, c]}], closeAfter: 1s, outliers: {failures: 0}, services: [{match: "a/*", failover: [], distribute: [{from: "*", to: {"a/*": 70, b/c/d: 30}}]}]} | ` +
		`{spillBelow: 100%, services: [{match: a/b, spillBelow: 0}]} | {spillBelow: 150} | {spillBelow: ""} | {services: [{match: a/b, spillBelow: 0.5%}]} | {outliers: {failures: -1}} | ` +
		`{failover: [{from: a}]} | {failover: [{from: a, to: [a]}]} | {failover: [{from: a/b, to: [c]}]} | {services: [{match: web.shop}]} | {services: [{order: latency}]} | ` +
		`{distribute: [{from: a, to: {b: 70%, c: "020", d: "10"}}]} | {distribute: [{from: a, to: {b: 70%}}]} | {closeAfter: 0m} | {outliers: {ejection: 0s}} | ` +
		`{distribute: [{from: a, to: {b: 50}}]} | {distribute: [{from: a, to: {b: 100, c: 0}}]} | {distribute: [{from: "us-*", to: {b: 100}}]} | {distribute: [{to: {b: 100}}]}`,
}

// TestChartAgreesWithWatcher checks that Helm, connect and the watcher refuse the same values, alone and in combinations.
func TestChartAgreesWithWatcher(t *testing.T) {
	t.Parallel()
	names, random := slices.Sorted(maps.Keys(typedValues)), rand.New(rand.NewPCG(1, 2))
	checked, unchecked := configOnly(t, "checks.yaml"), configOnly(t)
	unchecked.Schema = nil
	agree := func(lines ...string) bool {
		text := "clusterset: prod\ncluster: west\n" + strings.Join(lines, "\n")
		rendered, err := renderWatcherYAML(t, unchecked, text)
		require.NoError(t, err, text)
		_, byWatcher := config.Parse("watcher.yaml", []byte(rendered)) // as `isthmus check` does
		_, byHelm := renderWatcherYAML(t, checked, text)
		assert.Equal(t, byWatcher == nil, byHelm == nil, "%s\nwatcher: %v\nHelm: %v", text, byWatcher, byHelm)
		assert.NotContains(t, fmt.Sprint(byHelm), "secret@")
		c, _ := fakeCluster(t, "west")
		c.values, err = values.Parse("values.yaml", []byte(strings.Join(lines, "\n")), "")
		if err == nil {
			c.values["clusterset"], c.values["cluster"] = "prod", "west"
			_, err = c.render()
		}
		assert.Equal(t, byWatcher == nil, err == nil, "%s\nwatcher: %v\nconnect: %v", text, byWatcher, err)
		return byWatcher == nil
	}
	valid := map[string][]string{}
	for _, name := range names {
		for value := range strings.SplitSeq(typedValues[name], " | ") {
			needs := map[string]string{"proxy": "via: [hub=h:1]"}[name]
			if agree(name+": "+value, needs) || value == "[hub]" {
				valid[name] = append(valid[name], name+": "+value)
			}
		}
		require.NotEmpty(t, valid[name], name)
	}
	verdicts := map[bool]int{}
	for range 25 {
		var lines []string
		for _, name := range names {
			if random.IntN(3) == 0 {
				lines = append(lines, valid[name][random.IntN(len(valid[name]))])
			}
		}
		verdicts[agree(lines...)]++
	}
	require.Len(t, verdicts, 2)
}

// configOnly returns the chart without the objects that have no configuration.
func configOnly(t *testing.T, keep ...string) *chart.Chart {
	c, err := deploy.Chart()
	require.NoError(t, err)
	c.Values["expose"] = nil
	c.Files = slices.DeleteFunc(c.Files, func(f *common.File) bool { return path.Base(f.Name) != "Corefile" })
	c.Templates = slices.DeleteFunc(c.Templates, func(f *common.File) bool {
		return path.Ext(f.Name) != ".tpl" && !slices.Contains(append(keep, "configmaps.yaml"), path.Base(f.Name))
	})
	return c
}

func renderWatcherYAML(t *testing.T, c *chart.Chart, text string) (string, error) {
	given, err := common.ReadValues([]byte(text))
	require.NoError(t, err, text)
	if given["expose"] == nil {
		given["expose"] = ""
	}
	(&cluster{stored: stored{values: given}}).fillUndecided(given) // the chart sees no cluster
	all, err := commonutil.ToRenderValues(c, given, common.ReleaseOptions{Name: "isthmus", Namespace: namespace}, nil)
	if err != nil {
		return "", err
	}
	texts, err := engine.Render(c, all)
	if err != nil {
		return "", err
	}
	objects, err := kubeclient.DecodeObjects([]byte(texts["isthmus/templates/configmaps.yaml"]))
	require.NoError(t, err)
	for _, object := range objects {
		if text, found, _ := unstructured.NestedString(object.Object, "data", "watcher.yaml"); found {
			return text, nil
		}
	}
	return "", errors.New("no watcher.yaml")
}
