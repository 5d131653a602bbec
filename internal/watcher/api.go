package watcher

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/failover"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/status"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// state returns what the watcher's HTTP server shows.
func (w *Watcher) state() status.State {
	c, last := w.live.Load(), w.reloads.last()
	problems, notes := w.findings.current()
	s := status.State{
		Table: w.table, Leading: w.publisher.Publishes(), Problem: w.publishingProblem(),
		Ready: w.replica.Ready(), HeldBy: w.replica.HeldBy(), Waiting: w.replica.Waiting(), Heard: w.replica.Heard, Silent: w.explainer.Silent, Delays: w.replica.Delays(),
		Checks: w.gateways.Prober.Snapshot(), Seeds: w.pool.Findings(), Replica: w.replica.Findings(),
		Outdated: w.outdated(), Troubles: problems, Notes: notes, Conflicts: *w.conflicts.Load(), RoutedBy: w.view.ruleSource, RuleUses: w.source.RuleUses(), Gaps: w.explainer.Gaps, NoVirtualIP: w.virtual.last().Missing, NoImports: w.virtual.last().Refused, VirtualIPs: c.Import.VirtualIPs, Exposes: c.Expose.Type != config.ExposeNone, MayExpose: w.client != nil,
		Transport: w.transport.Findings(), Tunnels: w.virtual.tunnels(), Reports: &w.reports, Imports: w.virtual.imports.Statuses(),
		TakenPorts: ptr.Deref(w.virtual.taken.Load(), nil), Pods: w.pods.State(), KeepIdentities: w.pods.KeepFor(), Reached: w.replica.Reached(), Unreachable: w.replica.Unreachable(),
		RequireTunnel: w.config.Security.RequireTunnel, NetworkListed: c.Import.Accepted().Networks[c.Network] != nil,
		Config: api.Config{
			Loaded: last.at, Errors: last.errors, Restart: last.fields, Routing: w.view.brief(),
			Health: fmt.Sprintf("every %s, timeout %s, down after %d, up after %d", c.Health.Interval, c.Health.Timeout, c.Health.Unhealthy, c.Health.Healthy),
		},
	}
	s.Tunnel = w.reports.Snapshot()
	s.DNS = w.dns.Findings()
	if s.Ready { // otherwise it is no fault of the agents
		s.DNS = append(s.DNS, w.agents.Findings()...)
	}
	s.OverQuota = w.replica.OverQuota
	s.Installed = w.installation()
	s.Servers = w.describeServers
	s.Hosts = w.hosts.State()
	s.Nodes = w.source.NodeHealth()
	s.APIDownFor = w.replica.APIDownFor
	s.UsableVirtualIPs = w.virtual.last().Usable
	s.NotSaved = w.stateFailure.current()
	s.Decider, s.Viewer, s.RevokedClusters = w.explainer, w.replica.View(), map[string]bool{}
	// Siblings are seeds, too, and come and go.
	s.Seeds = slices.DeleteFunc(s.Seeds, func(f finding.Finding) bool { return !slices.Contains(c.Gossip.Join, f.Subject.Object) })
	if a := cmp.Or(w.apiOutage(), w.addressStatus.Load()); a != nil {
		s.NoAddress, s.NoAddressSince = a.err, a.since
	}
	accepted := c.Import.Accepted()
	var absent []string
	members := slices.Clone(w.pool.Members())
	for _, p := range w.replica.Sessions() {
		members = append(members, gossip.Member{Name: p.Name, Cluster: p.Cluster})
	}
	slices.SortFunc(members, func(a, b gossip.Member) int { return strings.Compare(a.Name, b.Name) })
	for _, m := range members {
		isExpected := m.Cluster != c.Cluster && accepted.Accepts(m.Cluster) && !w.replica.Retired(m.Cluster)
		if isExpected && discovery.FindCluster(*w.table.Records(), m.Cluster) == nil {
			absent = append(absent, m.Cluster)
		}
		s.Members = append(s.Members, api.Member{Name: m.Name, Cluster: m.Cluster, Address: m.Addr, Self: m.Self})
	}
	s.Absent = w.absent.update(absent)
	s.Routing = c.Routing
	s.Site = w.site()
	if len(absent) > 0 { // a rule may be for one of them
		s.Site.Table = nil
	}
	s.OwnRevoked = w.identity.Ledger().CheckOwn(c.Cluster)
	for _, r := range w.identity.Ledger().Revocations() {
		s.Revoked, s.RevokedClusters[r.Cluster] = append(s.Revoked, r.String()), true
	}
	if !w.identity.Plaintext() {
		s.Certificate = &api.Certificate{NotAfter: w.identity.NotAfter().UTC(), RenewBy: w.identity.RenewBy().UTC()}
	}
	return s
}

// publishingProblem returns why nothing is published. Standby watchers too report a name that is taken or retired.
func (w *Watcher) publishingProblem() error {
	if err := cmp.Or(w.replica.NameTaken(), w.publisher.Problem()); err != nil || !w.replica.Retired(w.config.Cluster) {
		return err
	}
	return fmt.Errorf("cluster %s was retired: %w", w.config.Cluster, replica.ErrRetired)
}

// firstSeen tracks when each name first appeared in a list. It is updated on each state request; the kubelet probes every 2 s.
type firstSeen struct {
	mu    sync.Mutex
	names map[string]time.Time // guarded by mu
}

// update replaces the list. The result must not be modified.
func (s *firstSeen) update(names []string) map[string]time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := map[string]time.Time{}
	for _, name := range names {
		next[name] = cmp.Or(s.names[name], time.Now())
	}
	s.names = next
	return next
}

// outdated returns the services whose managed objects differ from the desired state. While another watcher leads,
// existing virtual IPs are left to it: the two may see different gateway health.
func (w *Watcher) outdated() []kube.Outdated {
	all := slices.DeleteFunc(w.source.Outdated(), func(o kube.Outdated) bool { return o.Setting == failover.Setting }) // State.Imports has those
	if at, heard := w.replica.Heard(w.config.Cluster); w.publisher.Publishes() || !heard || time.Since(at) > locality.SilentAfter {
		return all
	}
	return slices.DeleteFunc(all, func(o kube.Outdated) bool {
		return (o.Setting == virtualSetting || o.Setting == mcsSetting) && o.Problem == "" && len(w.replica.Gateways().VirtualIPs(o.Service)) > 0
	})
}

// newAPI returns the watcher's HTTP server. All other components must exist.
func (w *Watcher) newAPI() *status.Server {
	var names []string
	if name, err := os.Hostname(); err == nil {
		names = append(names, strings.ToLower(name))
	}
	if host, _, err := net.SplitHostPort(w.config.Gossip.Advertise); err == nil {
		names = append(names, strings.ToLower(host))
	}
	about := api.About{
		Version: w.options.Version, Clusterset: w.config.Clusterset, Cluster: w.config.Cluster,
		Watcher: w.member, Started: time.Now().UTC(), Names: names, Zone: export.DefaultZone,
	}
	if k := w.config.Source.Kubernetes; k != nil && len(k.Zones) > 0 {
		about.Zone = k.Zones[0]
	}

	server := status.New(about, w.state, w.explainer.Explain, w.metrics, w.log)
	if w.config.Security.RestrictWatcherReports {
		server.RestrictReports()
	}
	return server
}

// restrictedAPI returns the address of the HTTP API if its reports are restricted. A tunnel in this process must not connect to it,
// because its clients would pass as port-forwards.
func (w *Watcher) restrictedAPI() netip.AddrPort {
	if !w.config.Security.RestrictWatcherReports {
		return netip.AddrPort{}
	}
	return w.http.Addr().(*net.TCPAddr).AddrPort()
}

// briefRouting says in a line how a routing policy differs from the default.
func briefRouting(r locality.Routing) string {
	var parts []string
	count := func(n int, what string) {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%s (%d)", what, n))
		}
	}
	count(len(r.Failover), "failover")
	count(len(r.Distribute), "distribute")
	if r.Order == locality.OrderLatency {
		parts = append(parts, "order latency")
	}
	if r.Affinity == locality.AffinityClient {
		parts = append(parts, "affinity client")
	}
	if r.SpillBelow != nil {
		parts = append(parts, fmt.Sprintf("spill below %d%%", *r.SpillBelow))
	}
	count(len(r.Services), "services")
	if len(parts) == 0 {
		return "default"
	}
	return strings.Join(parts, ", ")
}
