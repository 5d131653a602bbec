package probe

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/finding"
)

// Status is what is known of a target.
type Status uint8

// The states. Routing treats Unknown as up.
const (
	Unknown Status = iota
	Up
	Down
)

// String is the status's name in metrics and in the API.
func (s Status) String() string { return [...]string{"unknown", "up", "down"}[s] }

// State is what is known of a target or of a gateway.
type State struct {
	Status Status
	Since  time.Time     // when Status was decided; zero while nothing was
	RTT    time.Duration // how long connecting takes; 0 if it never did
	Error  string        // why the last check failed; "" if it didn't
	Cause  finding.Code  // classifies Error if it has a remedy of its own
	// Silent reports that the last check got no response at all. A refused connection shows that the host is up.
	Silent bool
	// Responds reports that the last check got an HTTP response, whatever its status.
	Responds bool
	// Certified reports that the last check saw a valid certificate for Target.ServerName. CertificateError says why one was not.
	Certified        bool
	CertificateError string
	// Accepts reports that the last check of a target with a ServerName got its connection. The fields below are only set for those, too.
	Accepts bool
	// HTTPStatus is that of the last check, or 0.
	HTTPStatus int
	// Redirected reports that the last check went on to port 443, which the other fields then describe.
	Redirected bool
	// NeedsCertificate reports that the last check passed only because the server demands a client certificate.
	NeedsCertificate bool

	noRoute bool // the last check ended with ErrNoRoute, which lasts, unlike other local failures
}

// Impossible reports that this machine can't check the target: it has no route there, such as one for IPv6.
func (s State) Impossible() bool { return s.Cause == finding.NoRoute }

// isUnusable reports that this machine has no route to the target, as in an IP family that it lacks. A target that has had a verdict
// keeps it.
func (s State) isUnusable() bool { return s.Status == Unknown && s.noRoute }

// Result is a target with its state.
type Result struct {
	Target Target
	State
}

// Snapshot is the state of all targets at one time. It is immutable.
type Snapshot struct {
	clusters map[string]map[Target]State
	hosts    map[string]discovery.GatewayHosts
	outdated chan struct{}
	// Unresolved are the host names that have no address, by cluster.
	Unresolved map[string][]string
}

// publish makes a snapshot, and closes the one before.
func (p *Prober) publish() {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := &Snapshot{
		clusters: map[string]map[Target]State{}, hosts: map[string]discovery.GatewayHosts{}, outdated: make(chan struct{}), Unresolved: map[string][]string{},
	}
	judged := map[string]map[netip.Addr]bool{} // addresses with a verdict, by cluster
	p.decided = !p.changed
	for t, probe := range p.probes {
		if next.clusters[t.Cluster] == nil {
			next.clusters[t.Cluster], judged[t.Cluster] = map[Target]State{}, map[netip.Addr]bool{}
		}
		next.clusters[t.Cluster][t] = probe.State
		if probe.Status == Unknown {
			p.decided = false
		} else {
			judged[t.Cluster][t.Addr] = true
		}
	}
	for cluster, n := range p.names {
		hosts := n.servableAddrs(judged[cluster], p.cfg.Purpose != purposeGateway)
		if len(hosts) > 0 {
			next.hosts[cluster] = hosts
		}
		p.decided = p.decided && len(hosts) == len(n)
		for name, h := range n {
			if h.failed && len(hosts[name]) == 0 {
				next.Unresolved[cluster] = append(next.Unresolved[cluster], name)
			}
		}
		slices.Sort(next.Unresolved[cluster])
	}
	close(p.current.Swap(next).outdated)
}

// Outdated is closed when there is a newer snapshot.
func (s *Snapshot) Outdated() <-chan struct{} { return s.outdated }

// State is what is known of a target that has an address.
func (s *Snapshot) State(t Target) State { return s.clusters[t.Cluster][t] }

// Has reports whether a target that has an address is checked. One beyond the limits is not.
func (s *Snapshot) Has(t Target) bool {
	_, has := s.clusters[t.Cluster][t]
	return has
}

// Addresses returns those of a cluster's host name. isKnown is false until its first lookup has ended.
func (s *Snapshot) Addresses(cluster, host string) (all []netip.Addr, isKnown bool) {
	all, isKnown = s.hosts[cluster][host]
	_, isUnresolved := slices.BinarySearch(s.Unresolved[cluster], host)
	return all, isKnown || isUnresolved
}

// Cluster returns the results of a cluster's targets, in a stable order.
func (s *Snapshot) Cluster(name string) []Result {
	var results []Result
	for _, t := range slices.SortedFunc(maps.Keys(s.clusters[name]), Target.compare) {
		results = append(results, Result{t, s.clusters[name][t]})
	}
	return results
}

// Usable is Cluster without the targets that this machine has never been able to check. They say nothing about the cluster's health.
func (s *Snapshot) Usable(name string) []Result {
	return slices.DeleteFunc(s.Cluster(name), Result.isUnusable)
}

// All goes through all clusters that have targets, in no order.
func (s *Snapshot) All() iter.Seq2[string, []Result] {
	return func(yield func(string, []Result) bool) {
		for name := range s.clusters {
			if !yield(name, s.Cluster(name)) {
				return
			}
		}
	}
}

// Findings returns the clusters whose gateways cannot be checked: their host names do not resolve, or there is no route to any
// of them or to their tunnel, as for an IPv6-only cluster seen from an IPv4-only one.
func (s *Snapshot) Findings() (all []finding.Finding) {
	for _, cluster := range slices.Sorted(maps.Keys(s.Unresolved)) {
		all = append(all, finding.Finding{
			Code: finding.GatewayUnresolved, Subject: finding.Subject{Cluster: cluster}, Remedy: "check this watcher's /etc/resolv.conf, or correct the names in " + cluster,
			Text: fmt.Sprintf("gateways of %s have host names that do not resolve: %s", cluster, finding.JoinFirst(s.Unresolved[cluster])),
		})
	}
	for _, cluster := range slices.Sorted(maps.Keys(s.clusters)) {
		results := s.Cluster(cluster)
		what, addrs := "gateways", addressesIfAll(results, Result.Impossible)
		if len(addrs) == 0 {
			tunnel := slices.DeleteFunc(results, func(r Result) bool { return !r.Target.Tunnel })
			what = "tunnel"
			addrs = addressesIfAll(tunnel, func(r Result) bool { return r.noRoute })
		}
		if len(addrs) > 0 {
			all = append(all, finding.Finding{
				Code: finding.NoRoute, Subject: finding.Subject{Cluster: cluster},
				Text:   fmt.Sprintf("this cluster has no route to the %s of %s: %s", what, cluster, finding.JoinFirst(addrs)),
				Remedy: "add a route, or give the " + what + " an address in an IP family that this cluster has",
			})
		}
	}
	return all
}

// addressesIfAll returns the addresses of some targets if all of them match.
func addressesIfAll(results []Result, matches func(Result) bool) (addrs []string) {
	for _, r := range results {
		if !matches(r) {
			return nil
		}
		addrs = append(addrs, r.Target.Addr.String())
	}
	return slices.Compact(addrs)
}

// States returns the snapshot as agents get it: the state of each address, and of ports that differ from it. Not every port is
// checked, so an address is up if any of its ports is, and down if nothing answers on those that were checked. A port that refuses
// connections says nothing about others: a node does so for a service without Pods.
//
// An unusable address of a tunnel is sent as down, because the local tunnel has the same IP families as the watcher. That of another
// gateway stays unchecked: its clients may have other families.
func (s *Snapshot) States() *discovery.GatewayStates {
	clusters := map[string]map[discovery.GatewayAddress]discovery.GatewayState{}
	for cluster, targets := range s.clusters {
		states := map[discovery.GatewayAddress]discovery.GatewayState{}
		clusters[cluster] = states
		answers := map[netip.Addr]bool{}
		for t, s := range targets {
			answers[t.Addr] = answers[t.Addr] || s.Status == Down && !s.Silent
		}
		learn := func(at discovery.GatewayAddress, s State) {
			if old := states[at]; s.Status == Up && (!old.Up || s.RTT < old.RTT) { // two host names may resolve to one address
				states[at] = discovery.GatewayState{Known: true, Up: true, RTT: s.RTT}
			} else if s.Status == Down && !old.Up {
				states[at] = discovery.GatewayState{Known: true}
			}
		}
		for t, s := range targets {
			port := discovery.GatewayAddress{AddrPort: netip.AddrPortFrom(t.Addr, t.Port), Check: t.Check}.Plain()
			if t.Tunnel && s.isUnusable() {
				learn(port, State{Status: Down})
				continue
			}

			learn(port, s)
			if s.Status == Up || !answers[t.Addr] {
				learn(discovery.WholeAddress(t.Addr), s)
			}
		}
		maps.DeleteFunc(states, func(at discovery.GatewayAddress, s discovery.GatewayState) bool {
			whole := states[discovery.WholeAddress(at.Addr())]
			return at.Port() != 0 && whole.Known && whole.Up == s.Up
		})
	}
	return discovery.NewGatewayStates(clusters, s.hosts)
}

// metric counts targets.
type metric struct {
	prober *Prober
	desc   *prometheus.Desc
}

func (p *Prober) newMetric() *metric {
	return &metric{p, prometheus.NewDesc("isthmus_probe_targets", "Health-checked addresses and ports, by remote cluster, or by service for local endpoints.",
		[]string{"cluster", "peer", "status"}, prometheus.Labels{"purpose": p.cfg.Purpose})}
}

// Describe implements [prometheus.Collector].
func (m *metric) Describe(to chan<- *prometheus.Desc) { to <- m.desc }

// Collect implements [prometheus.Collector].
func (m *metric) Collect(to chan<- prometheus.Metric) {
	for cluster, targets := range m.prober.Snapshot().clusters {
		// Many Prometheus servers use the label cluster for the one that a series comes from, so peer says it again.
		peer := ""
		if m.prober.cfg.Purpose == purposeGateway {
			peer = cluster
		}
		var counts [3]int
		for t, s := range targets {
			if !t.Second {
				counts[s.Status]++
			}
		}
		for status, n := range counts {
			to <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, float64(n), cluster, peer, Status(status).String())
		}
	}
}
