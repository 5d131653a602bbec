package install

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"helm.sh/helm/v3/pkg/chartutil"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/isthmus-dns/isthmus/internal/status/clusterdns"
)

// detectedPaths are the values that connect chooses unless the user sets them.
var detectedPaths = [][]string{{"gossipService", "type"}, {"expose"}, {"tunnel", "enabled"}}

// chooseValues merges the previous run's values with the user's, and validates them before anything is changed. With redetect, values
// that the previous run detected are cleared.
func (f *fleet) chooseValues(redetect bool) error {
	if f.Zone != "" {
		if problems := validation.IsDNS1123Subdomain(f.Zone); len(problems) > 0 {
			return fmt.Errorf("--zone %q: want a domain that you own, such as global.example.com", f.Zone)
		}
		f.Values = chartutil.CoalesceTables(map[string]any{"agent": map[string]any{"zones": []any{f.Zone}}}, f.Values)
	}
	for _, c := range f.clusters {
		if err := f.checkVersion(c); err != nil {
			return &clusterError{c, err}
		}
		if err := c.mergeValues(f.Values, redetect); err != nil {
			return &clusterError{c, err}
		}
		c.cliVersion = f.Version
		f.warnOfProxyPassword(c)
	}
	if err := f.chooseZones(); err != nil {
		return err
	}
	for _, c := range f.clusters {
		if err := f.chooseImage(c); err != nil {
			return err
		}
		if err := f.checkImage(c); err != nil {
			return &clusterError{c, err}
		}
	}
	return nil
}

func (c *cluster) mergeValues(given map[string]any, redetect bool) error {
	given = runtime.DeepCopyJSON(given) // each cluster changes its own
	for _, path := range detectedPaths {
		was, chosen, _ := unstructured.NestedFieldNoCopy(c.chosen, path...)
		is, _, _ := unstructured.NestedFieldNoCopy(c.values, path...)
		_, now, _ := unstructured.NestedFieldNoCopy(given, path...)
		if now || redetect || !reflect.DeepEqual(was, is) { // or the ConfigMap was edited since
			unstructured.RemoveNestedField(c.chosen, path...)
		}
		if chosen && redetect && reflect.DeepEqual(was, is) {
			unstructured.RemoveNestedField(c.values, path...)
		}
	}
	seeds, _, _ := unstructured.NestedStringSlice(given, "gossip", "join") // of clusters that connect did not install
	c.releaseSecurity(given)
	if _, found := given["expose"]; found { // its forms exclude one another
		delete(c.values, "expose")
	}
	c.values = chartutil.CoalesceTables(given, c.values)
	c.values["cluster"] = c.name
	if c.values["clusterset"] == nil {
		c.values["clusterset"] = defaultClusterset
	}
	if _, err := c.render(); err != nil {
		if len(given) == 0 && c.installed {
			return fmt.Errorf("the ConfigMap %s has values that this version of isthmus rejects. Override them with --values, or use the version that last connected this cluster: %w", stateConfigMap, err)
		}
		return err
	}
	c.set(true, "namespace", "create")
	if advertise, _, _ := unstructured.NestedString(c.values, "gossip", "advertise"); advertise != "" {
		c.address = advertise
	}
	for _, seed := range seeds {
		c.peers[seed] = member{Address: seed}
	}
	for name, peer := range c.peers { // a cluster's address must go when the cluster does
		if name != peer.Address {
			delete(c.peers, peer.Address)
		}
	}
	return nil
}

// warnOfProxyPassword reports a password in a variable such as HTTPS_PROXY. Installations depend on that, so it can't be refused.
func (f *fleet) warnOfProxyPassword(c *cluster) {
	for _, part := range []string{"watcher", "tunnel", "agent"} {
		variables, _, _ := unstructured.NestedSlice(c.values, part, "extraEnv")
		for _, v := range variables {
			v, _ := v.(map[string]any)
			name, _ := v["name"].(string)
			if value, _ := v["value"].(string); strings.HasSuffix(strings.ToUpper(name), "_PROXY") && urlPassword.MatchString(value) {
				f.report(c, "Warning: %s.extraEnv puts the password of %s into a ConfigMap and the Pods' spec: use valueFrom.secretKeyRef, or --proxy", part, name)
			}
		}
	}
}

var urlPassword = regexp.MustCompile(`^(\w+://)?[^:/]*:([^/]|/[^/]).*@`)

// chooseZones gives new clusters the zones of the installed ones. A name must resolve in all clusters alike.
func (f *fleet) chooseZones() error {
	first := f.clusters[max(0, slices.IndexFunc(f.clusters, func(c *cluster) bool { return c.installed }))]
	shared, given, _ := unstructured.NestedSlice(first.values, "agent", "zones")
	for _, c := range f.clusters {
		if _, found, _ := unstructured.NestedSlice(c.values, "agent", "zones"); !found && given {
			c.set(shared, "agent", "zones")
		}
		if !slices.Equal(zones(c.values), zones(first.values)) {
			return fmt.Errorf("%s has the zone %s, and %s has %s: all clusters of a clusterset need the same, see --zone",
				first.name, strings.Join(zones(first.values), ", "), c.name, strings.Join(zones(c.values), ", "))
		}
	}
	return f.checkZoneChange()
}

// checkZoneChange rejects a new zone if some clusters would keep the old one.
func (f *fleet) checkZoneChange() error {
	for _, c := range f.clusters {
		was := zones(c.previous.values)
		if !c.installed || slices.Equal(was, zones(c.values)) {
			continue
		}
		for _, peer := range c.peerNames() {
			if c.peers[peer].Address != peer && !slices.ContainsFunc(f.clusters, func(other *cluster) bool { return other.name == peer }) {
				return fmt.Errorf("%s has the zone %s, and all clusters of a clusterset need the same: omit --zone, or add %s with --context",
					c.name, strings.Join(was, ", "), peer)
			}
		}
	}
	return nil
}

// zone returns the zone that tests and messages use.
func (c *cluster) zone() string { return zones(c.values)[0] }

// publicZone is the chart's default, and a top-level domain of the Internet.
const publicZone = "global"

// reverseZone matches agent zones that must not be forwarded: the root zone and reverse zones.
var reverseZone = regexp.MustCompile(`(?i)^\.?$|/|(^|\.)arpa\.?$`)

// zones returns what the cluster's DNS must forward to the agents, by the chart's values: the zones without a
// dot at the end, in lower case. The first is the one that names in messages and tests have.
func zones(values map[string]any) []string {
	given, _, _ := unstructured.NestedStringSlice(values, "agent", "zones") // the chart's schema refuses others
	var all []string
	for _, zone := range given {
		zone = strings.ToLower(strings.TrimSuffix(zone, "."))
		if !reverseZone.MatchString(zone) && !slices.Contains(all, zone) {
			all = append(all, zone)
		}
	}
	if len(all) == 0 {
		return []string{"global"}
	}
	return all
}

// forwardedZones returns all zones that the cluster DNS must forward. The chart's agents also serve the Multi-Cluster Services zone,
// but a custom Corefile may not.
func forwardedZones(values map[string]any) []string {
	all := zones(values)
	own, _, _ := unstructured.NestedString(values, "agent", "corefile")
	if mcs, _ := values["mcs"].(bool); mcs && own == "" && !slices.Contains(all, clusterdns.MCSZone) {
		all = append(all, clusterdns.MCSZone)
	}
	return all
}
