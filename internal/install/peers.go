package install

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
	"github.com/isthmus-dns/isthmus/internal/install/values"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// refreshPeers removes disconnected clusters from the cluster's seeds, and replaces addresses that no longer reach a watcher, such as
// those of dead nodes.
func (f *fleet) refreshPeers(ctx context.Context, c *cluster) error {
	if !c.installed {
		return nil
	}
	s, err := c.status(ctx)
	if err != nil || !s.Ready || len(s.Clusters) < 2 { // it may be partitioned
		return ctx.Err()
	}
	c.learnPeers(&s)
	return nil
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
		return known.Name != c.Name && known.AgeSeconds != nil && s.Silent(&known) < locality.SilentAfter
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
		all[c.Name] = member{Address: c.address, Context: c.Context, Callers: c.sourceCIDRs, Zone: c.zone(), Private: c.private, Relay: c.relayEntry}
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

// setSeeds sets the seeds to the addresses of the other clusters.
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

// peerSourceRanges returns the source CIDRs of all remote clusters in the given IP families. Some clouds reject other families.
func (c *cluster) peerSourceRanges(families []corev1.IPFamily) []string {
	found := map[string]bool{}
	for _, peer := range c.peers {
		for _, text := range peer.Callers {
			family := corev1.IPv4Protocol
			if strings.Contains(text, ":") {
				family = corev1.IPv6Protocol
			}
			if slices.Contains(families, family) {
				found[text] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}
