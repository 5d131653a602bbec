package main

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

// stack is the software of one cluster.
type stack struct {
	// Proxy is the mode of kube-proxy.
	Proxy string
	// Families is a key of familyLists.
	Families string
	// Version is that of Kubernetes, or empty for the one in ../kube/go.mod.
	Version string
	// Policies makes each node enforce NetworkPolicies.
	Policies bool
}

var defaultStack = stack{Proxy: "nftables", Families: "IPv4"}

// familyLists have the primary family first.
var familyLists = map[string][]family{"IPv4": {ipv4}, "IPv6": {ipv6}, "IPv4+IPv6": {ipv4, ipv6}, "IPv6+IPv4": {ipv6, ipv4}}

var versionPattern = regexp.MustCompile(`^v1\.\d+\.\d+$`)

// parseStack parses a value of the flag -stack, such as "2=iptables,policies".
func parseStack(text string) (number int, s stack, err error) {
	key, words, _ := strings.Cut(text, "=")
	if number, err = strconv.Atoi(key); err != nil {
		return 0, s, fmt.Errorf("want CLUSTER=WORD,..., not %q", text)
	}

	s = defaultStack
	for word := range strings.SplitSeq(words, ",") {
		switch {
		case word == "iptables", word == "nftables":
			s.Proxy = word
		case familyLists[word] != nil:
			s.Families = word
		case versionPattern.MatchString(word):
			s.Version = word
		case word == "policies":
			s.Policies = true
		default:
			return 0, s, fmt.Errorf("%q is no proxy mode, list of IP families or version, and not policies", word)
		}
	}
	return number, s, nil
}

func (s stack) families() []family { return familyLists[s.Families] }

func (s stack) primary() family { return s.families()[0] }

// byFamily returns a value for each of the stack's families.
func (s stack) byFamily(value func(family) string) (values []string) {
	for _, f := range s.families() {
		values = append(values, value(f))
	}
	return values
}

func (s stack) podNetworks() []string { return s.byFamily(func(f family) string { return f.pods }) }

func (s stack) serviceNetworks() []string {
	return s.byFamily(func(f family) string { return f.services })
}

// kube returns the wrapper that runs the programs of the stack's version.
func (s stack) kube() string {
	if s.Version == "" {
		return kube
	}
	return kube + "-" + s.Version
}

// family is the address plan of an IP family.
//
// All clusters have the same Pod and Service networks on purpose. Only the underlay, a bridge in a namespace of its own, connects
// them. There, host 1 of a cluster is its control plane, 11 and up are nodes, and 200 to 250 are load balancers.
type family struct {
	name           string // in Kubernetes
	nft            string // in nftables
	pods, services string // CIDRs
	defaultRoute   string
	underlayBits   string

	hostFormat    string // of an address on the underlay, from the numbers of the cluster and the host
	podCIDRFormat string // from the index of a node
	serviceFormat string // of a cluster IP, from its number
}

var (
	ipv4 = family{
		name: "IPv4", nft: "ip", pods: "10.244.0.0/16", services: "10.96.0.0/16", defaultRoute: "0.0.0.0/0", underlayBits: "/16",
		hostFormat: "172.30.%d.%d", podCIDRFormat: "10.244.%d.0/24", serviceFormat: "10.96.0.%d",
	}
	ipv6 = family{
		name: "IPv6", nft: "ip6", pods: "fd00:244::/56", services: "fd00:96::/112", defaultRoute: "::/0", underlayBits: "/32",
		hostFormat: "fd00:30:%d::%d", podCIDRFormat: "fd00:244:0:%d::/64", serviceFormat: "fd00:96::%d",
	}
)

func familyOf(addr netip.Addr) family {
	if addr.Is4() {
		return ipv4
	}
	return ipv6
}

func (f family) host(cluster, host int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf(f.hostFormat, cluster, host))
}

// gateway is the nodes' default gateway. It forwards nothing.
func (f family) gateway() string { return f.host(0, 1).String() }

func (f family) clusterIP(number int) string { return fmt.Sprintf(f.serviceFormat, number) }
