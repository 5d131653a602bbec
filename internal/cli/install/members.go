package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/internal/cli/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/cli/install/values"
	"github.com/isthmus-dns/isthmus/internal/cli/pki"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/pkg/atomicfile"
)

// clustersFile, in the PKI directory, lists all connected clusters. It is used for invitations, and to find the clusters that a
// command does not name.
const clustersFile = "clusters.yaml"

// member is an entry of clustersFile: what other clusters need to know about a cluster.
type member struct {
	Address string   `json:"address"` // of its watchers
	Context string   `json:"context"`
	Zone    string   `json:"zone,omitempty"`
	Callers []string `json:"callers,omitempty"` // the CIDRs from which its Pods connect to remote clusters
	Private bool     `json:"private,omitempty"` // it has no address
	Relay   string   `json:"relay,omitempty"`   // how private clusters name it in `via`, if it is a relay

	NoTunnel bool `json:"noTunnel,omitempty"` // it was connected with --no-tunnel
}

// readMembers reads clustersFile. A missing file is an empty one.
func readMembers(pkiDir pki.Dir) (map[string]member, error) {
	all := map[string]member{}
	text, err := os.ReadFile(filepath.Join(string(pkiDir), clustersFile))
	if errors.Is(err, os.ErrNotExist) {
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	if err := yaml.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("%s in %s: %w", clustersFile, pkiDir, err)
	}
	if all == nil { // an empty file is null in YAML
		all = map[string]member{}
	}
	return all, nil
}

func updateMembers(pkiDir pki.Dir, change func(map[string]member)) error {
	all, err := readMembers(pkiDir)
	if err != nil {
		return err
	}
	change(all)
	text, err := yaml.Marshal(all)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(string(pkiDir), clustersFile), text, 0o644)
}

func (f *fleet) saveMembers() error {
	if f.Invitation != nil { // the file belongs to another clusterset
		return nil
	}
	all := f.members()
	return updateMembers(f.PKI, func(saved map[string]member) {
		for _, name := range f.names() {
			saved[name] = all[name]
		}
	})
}

// updateOthers sends changed addresses to the clusters that this command does not name, so that they allow traffic from the fleet's
// Pods. Only then does it update clustersFile, so that an interrupted run repeats the step.
func (f *fleet) updateOthers(ctx context.Context) error {
	if f.Invitation != nil {
		return nil
	}
	before, err := readMembers(f.PKI)
	if err != nil {
		return err
	}
	all, names := f.members(), f.names()
	if !slices.ContainsFunc(names, func(name string) bool { return !reflect.DeepEqual(before[name], all[name]) }) {
		return nil
	}
	err = f.changeOthers(ctx, names, func(c *cluster) {
		updates := maps.Clone(all)
		for name, m := range updates {
			if c.peers[name].Address == "" { // it discovers new clusters by gossip
				m.Address = ""
				updates[name] = m
			}
		}
		c.addPeers(updates)
	}, func(name, context string, err error) {
		fmt.Fprintf(f.Out, "%s was not updated (%v): run `isthmus connect --context %s --context %s` when it is reachable\n", name, err, context, f.clusters[0].Context)
	})
	if err != nil {
		return err
	}
	return f.saveMembers()
}

// removeMembers removes disconnected clusters from the seeds of the remaining ones, and from clustersFile.
func (f *fleet) removeMembers(ctx context.Context, left []string) error {
	gone := func(name string, _ member) bool { return slices.Contains(left, name) }
	err := f.changeOthers(ctx, left, func(c *cluster) {
		maps.DeleteFunc(c.peers, gone)
		c.setSeeds()
		if c.dropRelays(left) {
			fmt.Fprintf(f.Out, "%s has lost its last relay: run `isthmus connect --context %s --context CONTEXT --relay CONTEXT`\n", c.Name, c.Context)
		} else if !slices.Equal(c.via(), c.previous.via()) {
			fmt.Fprintf(f.Out, "%s now connects only to %s\n", c.Name, c.describePath())
		}
	}, func(name, context string, err error) {
		fmt.Fprintf(f.Out, "%s still tries to join %s: %v. If it still exists, run `isthmus connect --context %s` later\n",
			name, finding.JoinMany(left), err, context)
	})
	if err != nil {
		return err
	}
	return updateMembers(f.PKI, func(saved map[string]member) { maps.DeleteFunc(saved, gone) })
}

// changeOthers applies change to each cluster in clustersFile except the named ones. A cluster that is unreachable, or whose version
// does not fit this binary, is left unchanged and passed to failed.
func (f *fleet) changeOthers(ctx context.Context, except []string, change func(*cluster), failed func(name, context string, err error)) error {
	all, err := readMembers(f.PKI)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].Context == "" || slices.Contains(except, name) {
			continue
		}
		o := f.Options
		o.Contexts, o.Downgrade = []string{all[name].Context}, false
		other, err := openFleet(ctx, o)
		if err == nil {
			err = kubeclient.AddRemedy(other.changeInstalled(ctx, other.clusters[0], change))
		}
		if ctx.Err() != nil {
			return kubeclient.AddRemedy(ctx.Err())
		}
		if err != nil {
			failed(name, all[name].Context, err)
		}
	}
	return nil
}

// changeInstalled applies change to a cluster's peers, if Isthmus is installed there.
func (f *fleet) changeInstalled(ctx context.Context, c *cluster, change func(*cluster)) error {
	if !c.installed {
		return nil
	}
	if err := cmp.Or(f.checkVersion(c), f.checkImage(c)); err != nil {
		return err
	}
	change(c)
	if reflect.DeepEqual(c.peers, c.previous.peers) && slices.Equal(c.via(), c.previous.via()) {
		return nil
	}
	if err := c.updateSourceRanges(ctx); err != nil {
		return err
	}
	if err := c.saveState(ctx); err != nil || reflect.DeepEqual(c.values, c.previous.values) {
		return err
	}
	return c.applyChart(ctx)
}

// Forget removes a retired cluster from clusters.yaml, if it is listed.
func Forget(pkiDir pki.Dir, name string) error {
	all, err := readMembers(pkiDir)
	if _, found := all[name]; err != nil || !found {
		return err
	}
	return updateMembers(pkiDir, func(saved map[string]member) { delete(saved, name) })
}

// addRetireHint suggests `isthmus retire` if err says that the API server of a cluster in clustersFile is unreachable.
func addRetireHint(pkiDir pki.Dir, err error) error {
	failed, ok := errors.AsType[*clusterError](err)
	all, readErr := readMembers(pkiDir)
	if pkiDir == "" || readErr != nil || !ok || !errors.As(err, new(*url.Error)) {
		return err
	}
	name, other := "", ""
	for _, n := range slices.Sorted(maps.Keys(all)) {
		if all[n].Context == failed.cluster.Context {
			name = n
		} else {
			other = cmp.Or(other, all[n].Context)
		}
	}
	if name == "" || other == "" {
		return err
	}
	return fmt.Errorf("%w. If the cluster is permanently gone, remove it from the others: isthmus retire %s --context %s", err, name, other)
}

// refreshPeers removes disconnected clusters from the cluster's seeds, and replaces addresses that no longer reach a watcher, such as
// those of dead nodes.
func (f *fleet) refreshPeers(ctx context.Context, c *cluster) error {
	if !c.installed {
		return nil
	}
	s, err := c.status(ctx)
	if err != nil {
		return ctx.Err()
	}
	c.learnStatus(&s)
	return nil
}

// learnStatus updates the observed state from a local watcher's status.
func (c *cluster) learnStatus(s *api.Status) {
	c.hasRevocation = len(s.Revoked) > 0
	if s.Ready && len(s.Clusters) >= 2 { // otherwise it may be partitioned
		c.learnPeers(s)
	}
}

// learnPeers updates the peers from a local watcher's status.
func (c *cluster) learnPeers(s *api.Status) {
	maps.DeleteFunc(c.peers, func(name string, peer member) bool {
		known := slices.ContainsFunc(s.Clusters, func(known api.Cluster) bool { return known.Name == name })
		return !known && name != peer.Address // a seed set by the user is keyed by its address
	})
	for _, m := range s.Members { // for clusters connected by others, assume that Pods share the watchers' network
		peer := c.peers[m.Cluster]
		if at, err := netip.ParseAddrPort(m.Address); err == nil && isPrivate(at.Addr().String()) && m.Cluster != c.Name && len(peer.Callers) == 0 {
			peer.Callers = []string{widenPrefix(netip.PrefixFrom(at.Addr(), at.Addr().BitLen()))}
			c.peers[m.Cluster] = peer
		}
	}
	for name, peer := range c.peers {
		if _, err := netip.ParseAddrPort(peer.Address); err != nil {
			continue // the name of a load balancer
		}
		known := slices.DeleteFunc(slices.Clone(s.Members), func(m api.Member) bool { return m.Cluster != name || m.Address == "" })
		if len(known) > 0 && !slices.ContainsFunc(known, func(m api.Member) bool { return m.Address == peer.Address }) {
			peer.Address = known[0].Address
			c.peers[name] = peer
		}
	}
	c.seesPeers = slices.ContainsFunc(s.Clusters, func(known api.Cluster) bool {
		return known.Name != c.Name && known.AgeSeconds != nil && !liveness.IsSilent(s.Silent(&known))
	})
}

// exchangeAddresses gives each cluster the gossip addresses and source CIDRs of the others.
func (f *fleet) exchangeAddresses(ctx context.Context) error {
	for _, c := range f.clusters {
		var err error
		if c.sourceCIDRs, err = c.findSourceCIDRs(ctx); err != nil {
			return &clusterError{c, kubeclient.AddRemedy(err)}
		}
	}
	all := f.members()
	for _, c := range f.clusters {
		c.addPeers(all)
	}
	return nil
}

// members returns the fleet's clusters, and the source CIDRs of other known clusters, whose addresses watchers learn by gossip.
func (f *fleet) members() map[string]member {
	all := map[string]member{}
	for _, c := range f.clusters {
		for name, peer := range c.peers {
			if len(peer.Callers) > 0 {
				all[name] = member{Callers: peer.Callers}
			}
		}
	}
	for _, c := range f.clusters {
		all[c.Name] = member{
			Address: c.address, Context: c.Context, Callers: c.sourceCIDRs, Zone: c.zone(), Private: c.private, Relay: c.relayEntry,
			NoTunnel: c.noTunnel,
		}
	}
	return all
}

// addPeers merges information about remote clusters into the peers and seeds.
func (c *cluster) addPeers(all map[string]member) {
	for name, m := range all {
		if name == c.Name {
			continue
		}
		peer := c.peers[name]
		if len(m.Callers) > 0 {
			peer.Callers = m.Callers
		}
		if m.Private {
			peer.Address = ""
		}
		c.peers[name] = member{Address: cmp.Or(m.Address, peer.Address), Callers: peer.Callers}
	}
	c.setSeeds()
}

func (c *cluster) setSeeds() {
	var seeds []string
	for _, name := range c.peerNames() {
		seeds = append(seeds, c.peers[name].Address)
	}
	slices.Sort(seeds)
	values.Seeds.Set(c.values, seeds)
}

// peerNames returns the remote clusters whose address is known. In a dry run, some have none yet.
func (c *cluster) peerNames() []string {
	names := slices.Sorted(maps.Keys(c.peers))
	return slices.DeleteFunc(names, func(name string) bool { return c.peers[name].Address == "" })
}

// findSourceCIDRs returns the CIDRs from which the cluster's Pods connect to remote clusters: those of the nodes, and those of the
// Pods in case the network does not masquerade them.
func (c *cluster) findSourceCIDRs(ctx context.Context) ([]string, error) {
	nodes, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	found := map[string]bool{}
	for _, node := range nodes.Items {
		for _, a := range node.Status.Addresses {
			if address, err := netip.ParseAddr(a.Address); err == nil { // others are names
				found[widenPrefix(netip.PrefixFrom(address, address.BitLen()))] = true
			}
		}
		for _, text := range node.Spec.PodCIDRs {
			if pods, err := netip.ParsePrefix(text); err == nil {
				found[widenPrefix(pods)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found)), nil
}

// widenPrefix widens a prefix to cover future nodes. A private IPv4 address becomes a /16, the largest network of most clouds. An IPv6
// site has at least a /56 (RFC 6177). A public IPv4 address is not widened: its neighbours belong to others.
func widenPrefix(p netip.Prefix) string {
	bits := p.Bits()
	switch {
	case p.Addr().Is6():
		bits = min(bits, 56)
	case isPrivate(p.Addr().String()):
		bits = min(bits, 16)
	}
	return netip.PrefixFrom(p.Addr(), bits).Masked().String()
}

func isPrivate(address string) bool {
	a, err := netip.ParseAddr(address)
	return err == nil && (a.IsPrivate() || sharedAddressSpace.Contains(a))
}

// sharedAddressSpace (RFC 6598) is also used inside clouds.
var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10")

// peerSourceRanges returns the source CIDRs of all remote clusters in some IP families. Some clouds reject other families.
func (c *cluster) peerSourceRanges(families ...corev1.IPFamily) []string {
	found := map[string]bool{}
	for _, peer := range c.peers {
		for _, text := range peer.Callers {
			if address, _, _ := strings.Cut(text, "/"); slices.Contains(families, familyOf(address)) {
				found[text] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}
