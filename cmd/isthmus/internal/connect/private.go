package connect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/relay"
)

const (
	// defaultRelays is how many relays a private cluster gets, so that either may fail.
	defaultRelays = 2
	// proxyPort is the only port that most proxies allow.
	proxyPort   = 443
	proxySecret = "isthmus-proxy"
)

func (c *cluster) via() []string {
	via, _, _ := unstructured.NestedStringSlice(c.values, "via") // the chart's schema refuses others
	return via
}

// relayName returns the cluster in an entry of `via`.
func relayName(entry string) string {
	name, _, _ := strings.Cut(entry, "=")
	return name
}

// named returns the cluster that a flag names, by its name or its context.
func (f *fleet) named(flag, name string) (*cluster, error) {
	i := slices.IndexFunc(f.clusters, func(c *cluster) bool { return c.name == name || c.context == name })
	if i < 0 {
		return nil, fmt.Errorf("%s: %.80q is not among the clusters of this command, %s: add it with --context", flag, name, strings.Join(f.names(), ", "))
	}
	return f.clusters[i], nil
}

// choosePrivate applies --private, --proxy and --relay. The relays' addresses are not known yet.
func (f *fleet) choosePrivate() error {
	for _, c := range f.clusters {
		c.private = len(c.via()) > 0 || f.Invitation != nil && f.Invitation.Private
	}
	for _, name := range f.Private {
		c, err := f.named("--private", name)
		if err != nil {
			return err
		}
		c.private = true
	}
	for _, text := range f.Proxies {
		if err := f.useProxy(text); err != nil {
			return err
		}
	}
	for _, name := range f.Relays {
		c, err := f.named("--relay", name)
		if err != nil {
			return err
		}
		c.set(true, "relay")
	}
	for _, c := range f.clusters {
		if c.private && c.values["relay"] == true {
			return fmt.Errorf("%s can't be both private and a relay: set relay: false in --values for it, after its private clusters have another relay", c.name)
		}
		if c.private && len(c.via()) == 0 && !f.mayHaveRelay() {
			return &clusterError{c, errNoRelay}
		}
	}
	return nil
}

var errNoRelay = errors.New("a private cluster needs a relay: add a cluster that accepts connections with --context, " +
	"or ask for an invitation from `isthmus invite --private`")

func (f *fleet) mayHaveRelay() bool {
	known, _ := f.knownRelays() // a later step reports the error
	return len(known) > 0 || slices.ContainsFunc(f.clusters, func(c *cluster) bool { return !c.private })
}

// useProxy applies one --proxy. A password in the URL goes to a Secret.
func (f *fleet) useProxy(text string) error {
	name, address, found := strings.Cut(text, "=")
	if !found || strings.Contains(name, "://") {
		return errors.New("--proxy: want CLUSTER=URL, such as edge=http://USER:PASSWORD@proxy.example.net:3128")
	}
	c, err := f.named("--proxy", name)
	if err != nil {
		return err
	}
	u, err := relay.ParseProxyURL(address)
	if err != nil {
		return fmt.Errorf("--proxy %s: %w", name, err)
	}
	c.private, c.proxy = true, map[string]any{}
	if password, has := u.User.Password(); has {
		u.User, c.proxy["passwordSecret"] = url.User(u.User.Username()), proxySecret
		secret, err := yaml.Marshal(corev1.Secret{
			TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Secret"},
			ObjectMeta: metav1.ObjectMeta{Name: proxySecret, Namespace: namespace}, Data: map[string][]byte{"password": []byte(password)},
		})
		if err != nil {
			return err
		}
		c.secrets = slices.Concat(c.secrets, []byte("\n---\n"), secret)
	} else if had, _, _ := unstructured.NestedString(c.values, "proxy", "passwordSecret"); had != "" && u.User != nil {
		c.proxy["passwordSecret"] = had
	}
	c.proxy["url"] = u.String()
	return nil
}

// knownRelays returns the `via` entries of the relays that an invitation or clusters.yaml lists, by name.
func (f *fleet) knownRelays() (map[string]string, error) {
	relays := map[string]string{}
	if f.Invitation != nil {
		for _, entry := range f.Invitation.Relays {
			relays[relayName(entry)] = entry
		}
		return relays, nil
	}
	all, err := readMembers(f.PKI)
	for name, m := range all {
		if m.Relay != "" && !slices.Contains(f.names(), name) {
			relays[name] = m.Relay
		}
	}
	return relays, err
}

// assignRelays gives each private cluster its relays, and updates the addresses of those that it has. It makes clusters relays
// only if there is none.
func (f *fleet) assignRelays(context.Context) error {
	relays, err := f.knownRelays()
	if err != nil {
		return err
	}
	isRelay := func(c *cluster) bool { return c.values["relay"] == true }
	needed := slices.ContainsFunc(f.clusters, func(c *cluster) bool { return c.private && len(c.via()) == 0 })
	appoint := needed && len(relays) == 0 && !slices.ContainsFunc(f.clusters, isRelay)
	for _, c := range f.clusters {
		if appoint && !c.private && !c.unreachable && c.hasTunnel() && len(relays) < defaultRelays {
			c.set(true, "relay")
			c.appointed = true
		}
		if isRelay(c) {
			c.relayEntry = f.relayEntry(c)
			relays[c.name] = c.relayEntry
		}
	}
	for _, c := range f.clusters {
		if c.private {
			if err := f.setVia(c, relays); err != nil {
				return &clusterError{c, err}
			}
		}
	}
	return nil
}

// relayEntry returns how private clusters name a relay in `via`. Node ports get no address there, because nodes come and go.
func (f *fleet) relayEntry(c *cluster) string {
	if advertise, _, _ := unstructured.NestedString(c.values, "tunnel", "advertise"); advertise != "" {
		if _, _, err := net.SplitHostPort(advertise); err != nil {
			advertise = net.JoinHostPort(advertise, "7947")
		}
		return c.name + "=" + advertise
	}
	host, _, _ := net.SplitHostPort(c.address)
	if c.serviceType() == nodePort || host == "" {
		return c.name
	}
	port, given, _ := unstructured.NestedNumberAsFloat64(c.values, "gossipService", "relayPort")
	proxied := slices.ContainsFunc(f.clusters, func(c *cluster) bool { return c.proxy != nil })
	// The load balancers of k3s are host ports, and Traefik has 443.
	if !given && (proxied || len(f.Relays) > 0) && c.cloud() != "k3s" {
		port, given = proxyPort, true
		c.set(port, "gossipService", "relayPort")
	}
	if !given {
		port = 7947
	}
	return c.name + "=" + net.JoinHostPort(host, strconv.Itoa(int(port)))
}

// setVia sets a private cluster's relays: those of --relay, or those that it has, or else the first ones.
func (f *fleet) setVia(c *cluster, relays map[string]string) error {
	via := c.via()
	if _, given := f.Values["via"]; !given || len(via) == 0 {
		for i, entry := range via {
			if chosen, _, _ := unstructured.NestedStringSlice(c.chosen, "via"); slices.Contains(chosen, entry) && relays[relayName(entry)] != "" {
				via[i] = relays[relayName(entry)]
			}
		}
		if len(via) == 0 || len(f.Relays) > 0 {
			via = f.newVia(relays)
			if len(via) == 0 {
				return errNoRelay
			}
			c.chosen["via"] = []any{}
		}
		c.set(toAny(via), "via")
		if c.chosen["via"] != nil {
			c.chosen["via"] = toAny(via)
		}
	}
	through := ""
	if c.proxy != nil {
		c.set(c.proxy, "proxy")
	}
	if address, _, _ := unstructured.NestedString(c.values, "proxy", "url"); address != "" {
		through = ", through the proxy " + address
	}
	c.address, c.warmsUpUntil = "", time.Time{}
	f.report(c, "private cluster: it needs only outbound TCP to %s%s", strings.Join(via, " and "), through)
	return nil
}

func (f *fleet) newVia(relays map[string]string) (via []string) {
	names, limit := slices.Sorted(maps.Keys(relays)), defaultRelays
	if len(f.Relays) > 0 {
		names, limit = nil, discovery.MaxRelays
		for _, name := range f.Relays {
			c, _ := f.named("--relay", name) // choosePrivate has checked it
			names = append(names, c.name)
		}
	}
	for _, name := range names {
		if len(via) < limit && !slices.Contains(via, relays[name]) {
			via = append(via, relays[name])
		}
	}
	return via
}

func toAny(texts []string) []any {
	list := []any{}
	for _, text := range texts {
		list = append(list, text)
	}
	return list
}

// dropRelays removes disconnected clusters from `via`. The last relay stays, or the cluster would get a load balancer.
func (c *cluster) dropRelays(left []string) (cutOff bool) {
	was := c.via()
	via := slices.DeleteFunc(slices.Clone(was), func(entry string) bool { return slices.Contains(left, relayName(entry)) })
	if len(via) > 0 {
		c.set(toAny(via), "via")
	}
	return len(via) == 0 && len(was) > 0
}
