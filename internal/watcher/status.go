package watcher

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/utils/ptr"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/liveness"
	"github.com/isthmus-dns/isthmus/discovery/routedsvc"
	"github.com/isthmus-dns/isthmus/failover"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/status"
	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/routing/probe"
	"github.com/isthmus-dns/isthmus/routing/serving"
)

// newAPI returns the watcher's HTTP server, which serves status and metrics. All other parts must exist.
func (w *Watcher) newAPI() *status.Server {
	var hostNames []string
	if name, err := os.Hostname(); err == nil {
		hostNames = append(hostNames, strings.ToLower(name))
	}
	if host, _, err := net.SplitHostPort(w.config.Gossip.Advertise); err == nil {
		hostNames = append(hostNames, strings.ToLower(host))
	}

	about := api.About{
		Version:    w.options.Version,
		Clusterset: w.config.Clusterset,
		Cluster:    w.config.Cluster,
		Watcher:    w.member,
		Started:    time.Now().UTC(),
		Names:      hostNames,
		Zone:       export.DefaultZone,
	}
	if k := w.config.Source.Kubernetes; k != nil && len(k.Zones) > 0 {
		about.Zone = k.Zones[0]
	}

	server := status.New(about, w.state, w.decider.Explain, w.metrics, w.log)
	if w.config.Security.RestrictWatcherReports {
		server.RestrictReports()
	}
	return server
}

// state gathers the state of all parts. Package status calls it for HTTP requests, and every second in RunSampler. It
// derives not only reports from it, but also the watcher's readiness and the observations that failover acts on, such
// as that the tunnel cannot reach a cluster.
func (w *Watcher) state() status.State {
	c := w.live.Load()
	lastReload := w.reloads.last()
	problems, notes := w.findings.current()

	s := status.State{
		// Publishing, replication and remote clusters.
		Table:      w.table,
		Leading:    w.publisher.Publishes(),
		Problem:    w.publishingProblem(),
		Ready:      w.replica.Ready(),
		HeldBy:     w.replica.HeldBy(),
		Waiting:    w.replica.Waiting(),
		Heard:      w.replica.Heard,
		Silent:     w.decider.Silent,
		OverQuota:  w.replica.OverQuota,
		APIDownFor: w.replica.APIDownFor,
		Delays:     w.replica.Delays(),
		Checks:     w.gateways.Prober.Snapshot(),
		Seeds:      w.seedFindings(c),
		Replica:    w.replica.Findings(),

		// Local objects.
		Outdated:  w.outdatedObjects(),
		Troubles:  problems,
		Notes:     notes,
		Servers:   w.describeServers,
		Exposes:   c.Expose.Type != config.ExposeNone,
		MayExpose: w.client != nil,

		// Routing.
		Decider:   w.decider,
		Routing:   c.Routing,
		Conflicts: *w.conflicts.Load(),
		RoutedBy:  w.view.ruleSource,
		RuleUses:  w.source.RuleUses(),
		Gaps:      w.decider.Gaps,

		// Virtual IPs.
		NoVirtualIP: w.virtual.currentPlan().Missing, // how many services exceed import.maxVirtualIPs
		NoImports:   w.virtual.currentPlan().Refused, // ServiceImports are enabled, but namespaces cannot be read
		VirtualCuts: w.virtual.currentPlan().Cuts,
		VirtualIPs:  c.Import.VirtualIPs,

		// Connections between clusters: the gossip port and the tunnel.
		Transport:      w.transport.Findings(),
		Tunnels:        w.ownPods.tunnels(),
		Reports:        &w.tunnelReports,
		Imports:        w.imports.Statuses(),
		TakenPorts:     ptr.Deref(w.virtual.takenPorts.Load(), nil),
		Pods:           w.pods.State(),
		KeepIdentities: w.pods.KeepFor(),
		Reached:        w.replica.Reached(),
		Unreachable:    w.replica.Unreachable(),

		// The configuration.
		RequireTunnel: w.config.Security.RequireTunnel,
		NetworkListed: c.Import.Accepted().Networks[c.Network] != nil,
		Config:        w.describeConfig(c, lastReload),
	}

	w.addLocalStatus(&s)
	w.addMemberStatus(&s, c)
	w.addCertificateStatus(&s, c)
	return s
}

// addLocalStatus adds what is installed in the local cluster, and whether it works.
func (w *Watcher) addLocalStatus(s *status.State) {
	s.Tunnel = w.tunnelReports.Snapshot()
	s.DNS = w.dns.Findings()
	if s.Ready { // until then, agents are unready or stale through no fault of their own
		s.DNS = append(s.DNS, w.agents.Findings()...)
		if census, isKnown := w.ownPods.countAgents(w.replica.Agents()); isKnown {
			s.Agents = &census.Count
			s.DNS = append(census.Findings(), s.DNS...)
		}
	}

	s.Installed = w.installation()
	s.Hosts = w.hosts.steerer.State()
	s.Nodes = w.source.NodeHealth()
	s.UsableVirtualIPs = w.virtual.currentPlan().Usable
	s.NotSaved = w.stateDir.disk.problem()
	s.Viewer = w.replica.View()

	problem := w.currentAPIProblem() // a missing gossip address, or an outage of the API server
	s.NoAddress = problem.err
	s.NoAddressSince = problem.since
}

// addCertificateStatus adds the revocations, and when the watcher's certificate expires.
func (w *Watcher) addCertificateStatus(s *status.State, c *config.Config) {
	s.OwnRevoked = w.identity.Ledger().CheckOwn(c.Cluster)
	s.RevokedClusters = map[string]bool{}
	for _, r := range w.identity.Ledger().Revocations() {
		s.Revoked = append(s.Revoked, r.String())
		s.RevokedClusters[r.Cluster] = true
	}

	if !w.identity.Plaintext() {
		s.Certificate = &api.Certificate{NotAfter: w.identity.NotAfter().UTC(), RenewBy: w.identity.RenewBy().UTC()}
	}
	s.WeakRoots = w.identity.WeakRoots()
}

func (w *Watcher) describeConfig(c *config.Config, last reloadResult) api.Config {
	return api.Config{
		Loaded:  last.loadedAt,
		Errors:  last.errors,
		Restart: last.restartFields,
		Routing: w.view.brief(),
		Health: fmt.Sprintf("every %s, timeout %s, down after %d, up after %d",
			c.Health.Interval, c.Health.Timeout, c.Health.Unhealthy, c.Health.Healthy),
	}
}

// publishingProblem returns why nothing is published. Standby watchers too report a cluster name that is taken or retired.
func (w *Watcher) publishingProblem() error {
	if err := cmp.Or(w.replica.NameTaken(), w.publisher.Problem()); err != nil {
		return err
	}
	if w.replica.Retired(w.config.Cluster) {
		return fmt.Errorf("cluster %s was retired: %w", w.config.Cluster, replica.ErrRetired)
	}
	return nil
}

// outdatedObjects returns the services for which the Kubernetes objects that Isthmus writes differ from the desired state.
func (w *Watcher) outdatedObjects() []kube.Outdated {
	isImport := func(o kube.Outdated) bool { return o.Setting == failover.Setting }
	all := slices.DeleteFunc(w.source.Outdated(), isImport) // State.Imports reports those

	// The leader may see different gateway health, and so give a virtual IP other endpoints than this watcher expects.
	if w.hasOtherLeader() {
		all = slices.DeleteFunc(all, w.isWorkingVirtualIP)
	}
	return all
}

// hasOtherLeader reports whether another local watcher leads, which the local cluster's recent heartbeat shows.
func (w *Watcher) hasOtherLeader() bool {
	return !w.publisher.Publishes() && liveness.IsRecent(w.replica.Heard, w.config.Cluster, time.Now())
}

// isWorkingVirtualIP reports whether o is a virtual IP that has an address and no error.
func (w *Watcher) isWorkingVirtualIP(o kube.Outdated) bool {
	isVirtualIP := o.Setting == virtualSetting || o.Setting == mcsSetting
	return isVirtualIP && o.Problem == "" && len(w.replica.Gateways().VirtualIPs(o.Service)) > 0
}

// addMemberStatus adds the connected watchers to the input of `isthmus status`. It also adds the absent clusters: those
// that have a connected watcher, but no record in the table.
func (w *Watcher) addMemberStatus(s *status.State, c *config.Config) {
	accepted := c.Import.Accepted()
	var absent []string
	for _, m := range w.connectedWatchers() {
		isExpected := m.Cluster != c.Cluster && accepted.Accepts(m.Cluster) && !w.replica.Retired(m.Cluster)
		if isExpected && discovery.FindCluster(*w.table.Records(), m.Cluster) == nil {
			absent = append(absent, m.Cluster)
		}
		s.Members = append(s.Members, api.Member{Name: m.Name, Cluster: m.Cluster, Address: m.Addr, Self: m.Self})
	}
	s.Absent = w.absent.update(absent)

	// Status warns about routing rules that match no cluster in Site.Table. Such a rule may be meant for an absent
	// cluster, so omit the table while there is one.
	s.Site = w.site()
	if len(absent) > 0 {
		s.Site.Table = nil
	}
}

// connectedWatchers returns the members of the gossip pool and the peers of relay sessions, ordered by name.
func (w *Watcher) connectedWatchers() []gossip.Member {
	members := slices.Clone(w.pool.Members())
	for _, p := range w.replica.Sessions() {
		members = append(members, gossip.Member{Name: p.Name, Cluster: p.Cluster})
	}
	slices.SortFunc(members, func(a, b gossip.Member) int { return strings.Compare(a.Name, b.Name) })
	return members
}

// seedFindings returns the problems with gossip.join. The cluster's other watchers are seeds too, but they come and go.
func (w *Watcher) seedFindings(c *config.Config) []finding.Finding {
	return slices.DeleteFunc(w.pool.Findings(), func(f finding.Finding) bool {
		return !slices.Contains(c.Gossip.Join, f.Subject.Object)
	})
}

// firstSeen tracks when each name first appeared in a list. Only Watcher.state updates it, which
// status.Server.RunSampler calls every second.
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

// The remedy for a problem depends on how Isthmus is installed: where the cluster's Services come from, and whether it
// has a tunnel.

// installation returns what is installed in the local cluster. A tunnel counts even without a ready Pod or an address.
func (w *Watcher) installation() serving.Installation {
	c := w.live.Load()
	record := discovery.FindCluster(*w.table.Records(), c.Cluster)
	isAdvertised := record != nil && len(record.Tunnel) > 0

	i := configuredInstallation(c)
	i.HasTunnel = i.HasTunnel || isAdvertised || w.ownPods.hasTunnelService()
	return i
}

// configuredInstallation returns what watcher.yaml says about the installation. On Kubernetes, it does not show the tunnel.
func configuredInstallation(c *config.Config) serving.Installation {
	i := serving.Installation{Source: serving.FromList, HasTunnel: c.Tunnel.Listen != "", IsInsecure: c.Insecure}
	switch {
	case c.Source.Kubernetes != nil:
		i.Source = serving.FromKubernetes
	case c.Source.Manifests != nil:
		i.Source = serving.FromManifests
	}
	return i
}

// describeServers returns how the endpoints of a local service are selected and checked, and the results of the checks.
func (w *Watcher) describeServers(service discovery.Key) (s serving.Servers, checks []probe.Result) {
	if svc := w.source.Service(service); svc != nil { // nil for an Istio ServiceEntry
		check, isSet := svc.Annotations[export.AnnotationCheck]
		s.AsksForCheck = isSet && !strings.EqualFold(strings.TrimSpace(check), "none")
		s.HasSelector = len(svc.Spec.Selector) > 0 || routedsvc.IsRequested(svc)
	}

	// The prober of local endpoints groups them by service, so its "cluster" is the service's key.
	checks = w.endpoints.Snapshot().Cluster(string(service))

	// The death of a machine that has never passed its default check would go unnoticed.
	hasUnproven := slices.ContainsFunc(checks, probe.Result.IsUnproven)
	if len(checks) > 0 && !hasUnproven {
		s.Check = checks[0].Target.Check
	}
	return s, checks
}
