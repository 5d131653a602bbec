package install

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/isthmus-dns/isthmus/deploy"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/install/corefile"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
	"github.com/isthmus-dns/isthmus/internal/status/clusterdns"
)

// setUpDNS is configureDNS, unless the cluster's DNS is left alone or the forwarder maintains it.
func (f *fleet) setUpDNS(ctx context.Context, c *cluster) error {
	if c.podDNS || c.hasForwarder() {
		return nil
	}
	if p := c.Platform(); p == kubeclient.EKS || p == kubeclient.RKE2 || p == kubeclient.Talos {
		f.report(c, "%s may reset the Corefile in an upgrade: to restore the block automatically, set dnsForwarding: {enabled: true} in --values", p)
	}
	return f.configureDNS(ctx, c)
}

// configureDNS makes the cluster DNS forward the zones to the agents. It then records that for the watchers, so that they report
// missing forwarding as a fault even if another tool reverts the Corefile before their first check.
func (f *fleet) configureDNS(ctx context.Context, c *cluster) error {
	zones := values.ForwardedZones(c.values)
	if err := f.forwardZones(ctx, c, zones); err != nil {
		return err
	}
	patch := fmt.Appendf(nil, `{"data":{%q:%q}}`, clusterdns.Forwarded, strings.Join(zones, " "))
	_, err := c.Client.CoreV1().ConfigMaps(c.namespace).Patch(ctx, kube.EpochName, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: kubeclient.FieldManager})
	return kubeclient.IgnoreNotFound(err)
}

func (f *fleet) forwardZones(ctx context.Context, c *cluster, zones []string) error {
	service, err := c.Client.CoreV1().Services(c.namespace).Get(ctx, "isthmus-dns", metav1.GetOptions{})
	if err != nil {
		return err
	}
	address := service.Spec.ClusterIP
	if managed, err := f.configureOpenShiftDNS(ctx, c, zones, address); managed || err != nil {
		return err
	}
	servers, err := c.dnsServers(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(servers, func(s *dnsServer) bool { return !s.cache }) {
		if found, err := f.configureKubeDNS(ctx, c, zones, address); found || err != nil {
			return err
		}
		return fmt.Errorf("no CoreDNS found in the namespace kube-system: configure the cluster DNS to forward %s to %s (deploy/README.md, \"Configure DNS forwarding\"), then run `isthmus test`", strings.Join(zones, " and "), address)
	}
	for _, s := range servers {
		if err := f.forwardInCorefile(ctx, c, s, zones, address); err != nil {
			return err
		}
	}
	return f.warnAboutAKSLocalDNS(ctx, c, zones)
}

// forwardInCorefile adds our server block to a DNS server's configuration, after checking that the server starts with it.
func (f *fleet) forwardInCorefile(ctx context.Context, c *cluster, s *dnsServer, zones []string, address string) error {
	stub, err := stubBlock(zones, address)
	if err != nil {
		return err
	}
	manualFix := func(err error) error {
		return fmt.Errorf("%s can't be changed safely and was left unchanged: %w. Fix this or add a block for %s manually, then run the command again:\n%s", s, err, strings.Join(zones, " and "), stub)
	}
	all, err := c.corefiles(ctx, s)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return manualFix(errors.New("its Corefile is not mounted from a ConfigMap"))
	}
	ours := max(0, slices.IndexFunc(all, func(t *dnsFile) bool { return t.own }))
	for i, t := range all {
		if t.err != nil {
			return manualFix(t.err)
		}
		if t.Without(zones) != t.config.Data[t.key] {
			ours = i
		}
	}
	if stub, err = all[0].Block(zones, stub); err != nil {
		return manualFix(err)
	}
	next := ""
	for i, t := range all {
		text, err := t.With(stub)
		if taken := new(corefile.Taken); errors.As(err, &taken) {
			if !strings.Contains(taken.Block, address) && !taken.Answers {
				f.report(c, "%s, %v is left unchanged: make sure that it forwards to %s", t, err, address)
			}
			rest := slices.DeleteFunc(slices.Clone(zones), func(zone string) bool { return zone == taken.Zone })
			if len(rest) == 0 {
				return nil
			}
			return f.forwardInCorefile(ctx, c, s, rest, address)
		}
		if err != nil {
			return manualFix(err)
		}
		if i == ours {
			next = text
		}
	}
	if next == all[ours].config.Data[all[ours].key] {
		return nil
	}
	err = f.changeCorefile(ctx, c, s, all[ours], next)
	if errors.Is(err, errTrialFailed) {
		return manualFix(err)
	}
	return err
}

// stubBlock returns our server block for a default Corefile.
func stubBlock(zones []string, address string) (string, error) {
	text, err := deploy.Stub.ReadFile("stub/global.corefile")
	if err != nil {
		return "", err
	}
	usual, err := corefile.Parse(".:53 {\n}")
	if err != nil {
		return "", err
	}
	return usual.Block(zones, strings.ReplaceAll(string(text), "10.96.0.53", address))
}

// stopForwarding removes our server block from the cluster DNS. That needs no trial Pod: the server has run without the block before.
func (f *fleet) stopForwarding(ctx context.Context, c *cluster) error {
	zones, address := values.ForwardedZones(c.values), ""
	service, err := c.Client.CoreV1().Services(c.namespace).Get(ctx, "isthmus-dns", metav1.GetOptions{})
	if kubeclient.IgnoreNotFound(err) != nil {
		return err
	}
	if err == nil {
		address = service.Spec.ClusterIP
	}
	if _, err := f.configureOpenShiftDNS(ctx, c, nil, address); err != nil {
		return err
	}
	if _, err := f.configureKubeDNS(ctx, c, nil, address); err != nil {
		return err
	}
	servers, err := c.dnsServers(ctx)
	if err != nil {
		return err
	}
	for _, s := range servers {
		all, err := c.corefiles(ctx, s)
		if err != nil {
			return err
		}
		changed := false
		for _, t := range all {
			if t.err != nil {
				if strings.Contains(t.config.Data[t.key], zones[0]) {
					f.report(c, "%v: remove the block for %s manually, if there is one", t.err, zones[0])
				}
				continue
			}
			if next := t.Without(zones); next != t.config.Data[t.key] {
				if err := c.saveDNSFile(ctx, t, next); err != nil {
					return err
				}
				changed = true
			}
		}
		if changed {
			if err := c.reloadDNS(ctx, s); err != nil {
				return err
			}
		}
		const old = "isthmus.dev/forwards-to" // set by release 335541a
		if _, found := s.template.Annotations[old]; found {
			if err := c.restart(ctx, s, map[string]any{old: nil}); err != nil {
				return err
			}
		}
	}
	return nil
}

// configureOpenShiftDNS sets the zones that OpenShift's DNS operator forwards to the agents, replacing earlier ones. It reports
// whether the cluster has that operator.
func (f *fleet) configureOpenShiftDNS(ctx context.Context, c *cluster, zones []string, address string) (bool, error) {
	kind := schema.GroupVersionResource{Group: "operator.openshift.io", Version: "v1", Resource: "dnses"}
	settings, err := c.Dynamic.Resource(kind).Get(ctx, "default", metav1.GetOptions{})
	if err != nil {
		return false, kubeclient.IgnoreNotFound(err)
	}
	before, _, err := unstructured.NestedSlice(settings.Object, "spec", "servers")
	if err != nil {
		return true, err
	}
	const ours = "isthmus"
	var servers []any
	for _, server := range before {
		fields, _ := server.(map[string]any)
		if fields["name"] == ours {
			continue
		}
		theirs, _, _ := unstructured.NestedStringSlice(fields, "zones")
		for _, zone := range theirs {
			if slices.Contains(zones, zone) {
				f.report(c, "the server %v of dns.operator/default already has the zone %s and is left unchanged: make sure that it forwards to %s", fields["name"], zone, address)
				zones = slices.DeleteFunc(slices.Clone(zones), func(ours string) bool { return ours == zone })
			}
		}
		servers = append(servers, server)
	}
	if len(zones) > 0 {
		var all []any
		for _, zone := range zones {
			all = append(all, zone)
		}
		servers = append(servers, map[string]any{
			"name": ours, "zones": all, "forwardPlugin": map[string]any{"policy": "Random", "upstreams": []any{address}},
		})
	}
	if reflect.DeepEqual(servers, before) || len(servers) == len(before) && len(before) == 0 {
		return true, nil
	}
	if err := unstructured.SetNestedSlice(settings.Object, servers, "spec", "servers"); err != nil {
		return true, err
	}
	_, err = c.Dynamic.Resource(kind).Update(ctx, settings, metav1.UpdateOptions{FieldManager: kubeclient.FieldManager})
	return true, err
}

// configureKubeDNS sets the stub domains that kube-dns (GKE) forwards to the agents, replacing earlier ones. It reports whether the
// cluster has the kube-dns ConfigMap.
func (f *fleet) configureKubeDNS(ctx context.Context, c *cluster, zones []string, address string) (bool, error) {
	configs := c.Client.CoreV1().ConfigMaps(metav1.NamespaceSystem)
	config, err := configs.Get(ctx, "kube-dns", metav1.GetOptions{})
	if err != nil {
		return false, kubeclient.IgnoreNotFound(err)
	}
	const key = "stubDomains"
	domains := map[string]json.RawMessage{}
	if text := config.Data[key]; strings.TrimSpace(text) != "" {
		if err := json.Unmarshal([]byte(text), &domains); err != nil && len(zones) == 0 {
			return true, nil // kube-dns does not use them either
		} else if err != nil {
			return true, fmt.Errorf("%s in the ConfigMap kube-dns: %w: fix it and run the command again", key, err)
		}
	}
	before, err := json.Marshal(domains)
	if err != nil {
		return true, err
	}
	ours := fmt.Sprintf("[%q]", address)
	maps.DeleteFunc(domains, func(_ string, servers json.RawMessage) bool {
		return strings.Join(strings.Fields(string(servers)), "") == ours // including those of a previous zone
	})
	for _, zone := range zones {
		if domains[zone] != nil {
			f.report(c, "%s in the ConfigMap kube-dns already has %s, which is left unchanged: make sure that it forwards to %s", key, zone, address)
		} else {
			domains[zone] = json.RawMessage(ours)
		}
	}
	text, err := json.Marshal(domains)
	if err != nil || bytes.Equal(text, before) {
		return true, err
	}
	if config.Data == nil {
		config.Data = map[string]string{}
	}
	config.Data[key] = string(text)
	if len(domains) == 0 {
		delete(config.Data, key)
	}
	_, err = configs.Update(ctx, config, metav1.UpdateOptions{FieldManager: kubeclient.FieldManager})
	return true, err
}

// warnAboutAKSLocalDNS warns about a setting that can only be changed through AKS.
func (f *fleet) warnAboutAKSLocalDNS(ctx context.Context, c *cluster, zones []string) error {
	nodes, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{LabelSelector: "kubernetes.azure.com/localdns-state=enabled", Limit: 1})
	if err == nil && len(nodes.Items) > 0 {
		f.report(c, "Pods use AKS LocalDNS, which may serve records that are an hour old: disable serveStale for %s (deploy/README.md, \"Configure DNS forwarding\")", strings.Join(zones, " and "))
	}
	return err
}
