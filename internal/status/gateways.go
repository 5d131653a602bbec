package status

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/routing/probe"
	"github.com/isthmus-dns/isthmus/routing/route"
)

func (f *findings) checkGatewayHealth() {
	for _, c := range f.Clusters {
		cluster := c.Name
		if f.state.coverage(cluster).Down == 0 {
			continue
		}

		add := f.add
		if c.Services == 0 || c.Drained {
			add = f.note // no traffic goes there, and some gateways listen only while they have backends
		}
		checks := f.state.Checks.Cluster(cluster)
		tunnel, others, tunnelErrors := f.unhealthyAddresses(cluster, checks)
		if tunnel != "" {
			add(finding.TunnelUnreachable, cluster, tunnelRemedy(tunnelErrors,
				f.sendsHeartbeats(cluster))+". Traffic fails over to other clusters where possible",
				"the tunnel of %s is unreachable: %s", cluster, tunnel)
		}
		if others != "" {
			add(finding.GatewayUnreachable, cluster,
				"check the gateway and the firewall. Traffic fails over to other clusters where possible",
				"gateways of %s are unreachable: %s", cluster, others)
		}
		if failures := listHTTPFailures(checks); failures != "" {
			add(finding.GatewayUnreachable, cluster, httpCheckRemedy(cluster)+". Traffic fails over to other clusters where possible",
				"gateways of %s fail their HTTP check: %s", cluster, failures)
		}
	}
}

// sendsHeartbeats reports whether a cluster was seen lately, and since its checks began to fail. Heartbeats use connections that are
// already open.
func (f *findings) sendsHeartbeats(cluster string) bool {
	at, _ := f.state.Heard(cluster)
	failedEarlier := func(r probe.Result) bool { return r.Status == probe.Down && at.After(r.Since) }
	return liveness.IsRecent(f.state.Heard, cluster, time.Now()) && slices.ContainsFunc(f.state.Checks.Cluster(cluster), failedEarlier)
}

// tunnelRemedy names the likely cause of a tunnel's failed health checks.
func tunnelRemedy(failures []finding.Code, sendsHeartbeats bool) string {
	for _, cause := range failures {
		switch cause {
		case finding.HandshakeTimeout:
			const hangs = "TCP connects, but the TLS handshake hangs. Check whether the tunnel's Pods are frozen or overloaded, and whether a load balancer has no healthy one behind it"
			if sendsHeartbeats {
				return hangs + ". If they are fine, the path may drop large packets (MTU)"
			}
			return hangs
		case finding.HandshakeFailed:
			return "TCP connects, but not to that tunnel. Check the address, and that its load balancer passes TCP unchanged: " +
				"no TLS termination, HTTP or PROXY protocol. If it is that tunnel, " + trust.RemedyAlgorithms
		case finding.ConnectTimeout:
			if sendsHeartbeats {
				return "new connections time out, but its heartbeats still arrive. Check whether a firewall drops this port, and whether the local NAT gateway has run out of source ports"
			}
		}
	}
	return "check the tunnel Pods and the firewall"
}

// unhealthyAddresses lists a cluster's unhealthy addresses, separately for its tunnel and its other gateways. It leaves out
// those of listHTTPFailures.
func (f *findings) unhealthyAddresses(cluster string, checks []probe.Result) (tunnel, others string, tunnelErrors []finding.Code) {
	record, dead, all := discovery.FindCluster(*f.state.Table.Records(), cluster), map[bool][]string{}, map[bool]int{}
	for _, r := range checks {
		if r.Target.Second || f.state.relayOf(f.Cluster, r.Target) != "" { // reported by checkPorts and checkRelayedPaths
			continue
		}
		isTunnel := record != nil && slices.ContainsFunc(record.Tunnel, func(g discovery.Gateway) bool {
			return g.Port == r.Target.Port && isAddressOf(&g, r.Target)
		})
		all[isTunnel]++
		if r.Status == probe.Down && !failsAfterConnecting(r) {
			dead[isTunnel] = append(dead[isTunnel], netip.AddrPortFrom(r.Target.Addr, r.Target.Port).String())
			if isTunnel {
				tunnelErrors = append(tunnelErrors, r.Cause)
			}
		}
	}
	format := func(isTunnel bool) string {
		if len(dead[isTunnel]) == 0 {
			return ""
		}
		return fmt.Sprintf("%s (%d of %d addresses)", finding.JoinFirst(dead[isTunnel]), len(dead[isTunnel]), all[isTunnel])
	}
	return format(true), format(false), tunnelErrors
}

// isAddressOf reports whether a health check goes to a gateway's host name, or to one of its addresses.
func isAddressOf(g *discovery.Gateway, t probe.Target) bool {
	return g.Hostname != "" && g.Hostname == t.Host || slices.Contains(g.Addresses, t.Addr)
}

// failsAfterConnecting reports whether a gateway is down although its last HTTP check got a connection. That is no network
// problem, so it has a message and a remedy of its own.
func failsAfterConnecting(r probe.Result) bool {
	hasRequestFailed := strings.HasPrefix(r.Error, "http: ") // an error begins with the step that has failed
	isRecovering := r.Responds && r.Error == ""
	return r.Status == probe.Down && (hasRequestFailed || isRecovering)
}

// listHTTPFailures names the gateways that fail after connecting, each with its status code or other reason, or returns "".
func listHTTPFailures(checks []probe.Result) string {
	var failures []string
	for _, r := range checks {
		if failsAfterConnecting(r) {
			at := netip.AddrPortFrom(r.Target.Addr, r.Target.Port)
			failures = append(failures, fmt.Sprintf("%s (%s)", at, cmp.Or(r.Error, "too few have passed in a row")))
		}
	}
	return finding.JoinFirst(failures)
}

// httpCheckRemedy covers both usual causes: dead backends, and a proxy that has no route for the check.
func httpCheckRemedy(cluster string) string {
	return "check their backends. `GET /` must return 200 to 399 without a service's host name, so give a proxy that routes by host " +
		"a default route, or set check: {type: tcp} in `gateways` of " + cluster
}

// explainHTTPFailures explains why a service's gateways in a cluster fail their HTTP check, with the remedy, or returns "".
func (s *State) explainHTTPFailures(cluster *discovery.Cluster, service *discovery.Service) string {
	var checks []probe.Result
	gateways := cluster.GatewaysFor(service)
	for _, r := range s.Checks.Cluster(cluster.Name) {
		isTarget := func(g discovery.Gateway) bool {
			return g.Check == r.Target.Check && g.CheckPort(service) == r.Target.Port && isAddressOf(&g, r.Target)
		}
		if slices.ContainsFunc(gateways, isTarget) {
			checks = append(checks, r)
		}
	}

	failures := listHTTPFailures(checks)
	if failures == "" {
		return ""
	}
	return "its gateways fail their HTTP check at " + failures + ": " + httpCheckRemedy(cluster.Name)
}

// relayOf returns the relay through which a target is checked, or "".
func (s *State) relayOf(local string, t probe.Target) string {
	if !t.Tunnel {
		return ""
	}
	return route.Of(s.Table, local).RelayAt(t.Cluster, t.Addr)
}

// pathTo returns the preferred path to a remote cluster among those through relays that are up, or nil.
func (s *State) pathTo(local, cluster string) *api.Path {
	for _, r := range s.Checks.Cluster(cluster) { // sorted by address, which is the order of preference
		if relay := s.relayOf(local, r.Target); relay != "" && r.Status == probe.Up && cluster != local {
			return &api.Path{Relay: relay, RTTSeconds: r.RTT.Seconds()}
		}
	}
	return nil
}

func (f *findings) checkRelayedPaths() {
	for _, c := range f.Clusters {
		var failures []string
		working := false
		for _, r := range f.state.Checks.Cluster(c.Name) {
			switch relay := f.state.relayOf(f.Cluster, r.Target); {
			case relay == "":
			case r.Status == probe.Down:
				failures = append(failures, "via "+relay+" ("+r.Error+")")
			default:
				working = true
			}
		}
		add, effect := f.add, "Traffic fails over to other clusters where possible"
		if working {
			effect = "Another relay carries the traffic"
		}
		if working || c.Drained {
			add = f.note
		}
		if len(failures) > 0 {
			add(finding.RelayedPathDown, c.Name, "check the logs of the tunnel Pods there and at the relay. "+effect,
				"the tunnel of %s is unreachable %s", c.Name, strings.Join(failures, ", "))
		}
	}
}

// checkAddressConflicts reports remote gateway addresses that are, or may be, in use in the local cluster.
func (f *findings) checkAddressConflicts() {
	for all := f.state.Conflicts; len(all) > 0; {
		c := all[0]
		var here, common []string
		service := c.Service // an example of an affected service
		for ; len(all) > 0 && all[0].Cluster == c.Cluster; all = all[1:] {
			at := all[0].At.String()
			if all[0].At.Port() == 0 {
				at = all[0].At.Addr().String()
			}
			if all[0].Common {
				common = append(common, fmt.Sprintf("%s (%s)", at, all[0].Service))
				continue
			}
			if len(here) == 0 {
				service = all[0].Service
			}
			here = append(here, fmt.Sprintf("%s (%s)", at, all[0].Holder))
		}
		if len(here) > 0 {
			f.add(finding.AddressConflict, c.Cluster,
				"local clients are not routed there, for "+string(service)+" among others. Change the addresses in one cluster. "+
					"If it is one shared proxy, use its host name instead of the address in `gateways` of both clusters",
				"gateways of %s have addresses that are already in use in %s: %s", c.Cluster, f.Cluster, finding.JoinFirst(here))
		}
		if len(common) > 0 {
			f.note(finding.SharedAddress, c.Cluster,
				"this is expected for a shared load balancer. Otherwise local clients can't reach "+c.Cluster+
					": change the addresses in one cluster",
				"%s and %s have the same gateway addresses: %s", f.Cluster, c.Cluster, finding.JoinFirst(common))
		}
	}
}

// describeConflict describes what uses a remote gateway's address in the local cluster, or returns "".
func (s *State) describeConflict(cluster string, at netip.AddrPort) string {
	for _, c := range s.Conflicts {
		if !c.Common && c.Cluster == cluster && c.At.Addr() == at.Addr().Unmap() && (c.At.Port() == 0 || c.At.Port() == at.Port()) {
			return "not used: " + c.Holder + " has this address in the local cluster"
		}
	}
	return ""
}
