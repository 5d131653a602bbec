package watcher

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/manifest"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/failover"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/persist"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/status/agents"
	"github.com/isthmus-dns/isthmus/internal/status/clusterdns"
)

// source is an API server, a directory of manifests, or the services in watcher.yaml. The cluster's
// part comes from it. It also elects the publisher, and keeps the epoch and the names of known clusters.
type source interface {
	reader
	// Elect calls lead whenever and for as long as this watcher publishes.
	Elect(ctx context.Context, lead func(ctx context.Context)) error
	// Report tells the owners of services whether they are exported, while this watcher
	// publishes.
	Report(ctx context.Context)
	// DrainState reports whether the cluster's owner has drained it.
	DrainState(ctx context.Context) (kube.DrainState, error)
	// Outdated returns the services whose created objects differ from the desired state.
	Outdated() []kube.Outdated
	// APIOutage returns since when the API server has been unreachable and why, or a nil error.
	APIOutage() (since time.Time, _ error)
	NodeHealth() kube.NodeHealth
	replica.Epochs
	replica.Memory
	replica.AccessStore
}

// reader is the part of a source that reads objects.
type reader interface {
	Run(ctx context.Context, emit func(discovery.Update)) error
	// Set replaces the settings. It doesn't wait.
	Set(kube.Settings)
	// Holders returns what has the addresses of the cluster's nodes and load balancers, nil until that is known.
	Holders() map[netip.Addr]string
	// Service returns nil if there is none. It must not be changed.
	Service(discovery.Key) *corev1.Service
	// Inherit takes over what this cluster published last, when a term begins.
	Inherit()
	// SetOmitted takes the records that the publisher omits, to tell their owners.
	SetOmitted(services []discovery.Key, hosts, displaced []discovery.HostKey)
	// RuleUses says how far each routing object applies.
	RuleUses() []*istio.Use
	replica.Confirmer
	// ConfirmHosts is Confirm for hosts. The publisher finds it by type assertion.
	ConfirmHosts(ctx context.Context, gone []discovery.HostKey) error
}

// settings returns the source's current settings.
func (w *Watcher) settings() kube.Settings {
	c, drain := w.live.Load(), w.drain.state()
	s := kube.Settings{Gateways: c.Entries(), MCS: c.MCS, Cluster: c.Record(), Routing: c.Routing, Publish: &c.Publish}
	s.Cluster.UID = cmp.Or(w.config.UID, w.uid)
	s.Cluster.Instance = w.uid
	s.Cluster.Drained = drain.Drained
	s.Cluster.Version, s.Cluster.Features = w.options.Version, discovery.Features()
	if !drain.CloseAt.IsZero() {
		s.Cluster.CloseAt = drain.CloseAt.Unix()
	}
	s.Expose = new(c.Expose.Wanted())
	return s
}

// updateSettings passes the current settings to the source.
func (w *Watcher) updateSettings() {
	w.setting.Lock() // so that the newest come last
	defer w.setting.Unlock()
	w.source.Set(w.settings())
}

// publish passes a local update to the publisher, and the cluster's locality to the agents.
func (w *Watcher) publish(u discovery.Update) {
	if u.Cluster != nil {
		w.view.change(func(v *discovery.Viewer) { v.Locality = u.Cluster.Locality })
	}
	w.publisher.Update(u)
}

func exportOptions(c *config.Config, allowLoopback bool) export.Options {
	options := export.Options{
		All:           c.Source.Export == config.ExportAll,
		SharesNetwork: c.Network != "",
		NodeAddresses: c.Source.Nodes,
		AllowLoopback: allowLoopback,

		RequireTunnel:     c.Security.RequireTunnel,
		IsolateNamespaces: c.Security.IsolateNamespaces,
		TrustedNamespaces: c.Security.TrustedNamespaces,
		DefaultClients:    c.Security.DefaultClients,
		AuditClients:      c.Security.AuditClients,
		CheckLocalClients: c.Security.CheckLocalClients,
	}
	if k := c.Source.Kubernetes; k != nil {
		options.Zones = k.Zones
	}
	return options
}

// newKubernetes makes a source that reads the cluster's API server. All watchers of the cluster
// read it. The holder of a Lease publishes.
func (w *Watcher) newKubernetes(config kube.Config) (source, error) {
	c := w.config.Source.Kubernetes
	clients, namespace, err := connect(w.config)
	if err != nil {
		return nil, err
	}
	config.Client, config.Dynamic, config.Namespace, config.Identity = clients.Kubernetes, clients.Dynamic, namespace, w.member
	config.JoinedBy, config.Makers = w.replica.JoinedBy, w.virtual.makers()
	config.CanServeRemotely = w.canServeRemotely
	config.ProbeNodes = w.config.Source.ProbeNodes && c.Kubeconfig == "" // from outside, the agents can't be reached
	local, err := kube.New(config)
	if err != nil {
		return nil, err
	}
	w.replica.ArchiveIn(local)
	w.client, w.virtual.namespace, w.virtual.local = clients.Kubernetes, namespace, local
	w.virtual.imports = failover.Controller{
		Source: local, Cluster: w.config.Cluster, Table: w.table, Decider: w.explainer,
		Observe:   func(q serving.Query, b serving.Backend) serving.Obstacle { return w.api.Observe(q, b) }, // w.api is made last
		Incidents: &w.reports, OtherLeaderSeen: local.OtherLeaderSeen, Log: w.log,
		DeadNodes: func() []string { return local.NodeHealth().Dead },
	}
	w.metrics.MustRegister(&w.virtual.imports)
	if c.Kubeconfig == "" { // it runs in a Pod of this cluster
		zones := c.Zones
		if len(zones) == 0 {
			zones = []string{export.DefaultZone}
		}
		w.agents = agents.Checker{Zone: zones[0], Agents: w.virtual.agents}
		w.dns = clusterdns.New(clusterdns.Config{
			Zones: zones, Client: clients.Kubernetes, Namespace: namespace, Watcher: w.member, Node: os.Getenv("NODE_NAME"),
			MCS:    func() bool { return w.live.Load().MCS },
			Logger: w.log, Registerer: w.metrics, HasPercentages: w.hasPercentages,
		})
	}
	return local, nil
}

func (w *Watcher) canServeRemotely(service discovery.Key) bool {
	return serving.World{Source: w.explainer}.HasAlternative(service, w.config.Cluster)
}

// connect returns access to the API server, and the namespace of the watchers.
func connect(c *config.Config) (clients kube.Clients, namespace string, err error) {
	k := c.Source.Kubernetes
	if clients, err = kube.Connect(k.Kubeconfig, k.Context); err != nil {
		return clients, "", c.Problem("source.kubernetes", "%v", err)
	}
	if namespace = cmp.Or(k.Namespace, os.Getenv("POD_NAMESPACE")); namespace != "" {
		return clients, namespace, nil
	}
	data, err := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
	if err != nil {
		return clients, "", c.Problem("source.kubernetes", "name the namespace for the Lease, or set POD_NAMESPACE: %v", err)
	}
	return clients, strings.TrimSpace(string(data)), nil
}

// standalone is a source without an API server. Its cluster has one watcher, which needs no election
// to publish.
type standalone struct {
	reader
	stateDir
	persist.Store
}

// Elect implements source.
func (standalone) Elect(ctx context.Context, lead func(ctx context.Context)) error {
	lead(ctx)
	return nil
}

// Report implements source. It does nothing, because the log has the problems.
func (standalone) Report(context.Context) {}

// Outdated implements source. Nothing is created without an API server.
func (standalone) Outdated() []kube.Outdated { return nil }

// APIOutage implements source.
func (standalone) APIOutage() (time.Time, error) { return time.Time{}, nil }

// NodeHealth implements source.
func (standalone) NodeHealth() kube.NodeHealth { return kube.NodeHealth{} }

func (w *Watcher) newStandalone(c kube.Config) (source, error) {
	var objects reader
	var err error
	if m := w.config.Source.Manifests; m != nil {
		if objects, err = manifest.New(m.Dir, filepath.Join(w.config.State, "manifests"), c); err != nil {
			return nil, w.config.Problem("source.manifests.dir", "%v; create it or name another directory", err)
		}
	} else if objects, err = newStaticServices(&w.live, c); err != nil {
		return nil, err
	}
	// The first start writes the uid, so all other checks come before.
	s := stateDir{dir: w.config.State, failure: &w.stateFailure}
	if w.uid, err = s.uid(); err != nil {
		return nil, w.config.Problem("state", "%v", err)
	}
	objects.Set(w.settings())
	return standalone{objects, s, persist.Store{Backend: s}}, nil
}

// findings are what the source says of the cluster's objects. They implement [kube.Listener].
type findings struct {
	view *view // has the routing rules

	mu              sync.Mutex
	problems, notes map[string][]finding.Finding // by object; guarded by mu
}

// Found implements [kube.Listener].
func (f *findings) Found(about kube.Finding) {
	name, found := "", about.Typed
	switch about.Kind {
	case "":
	case "manifest":
		name = "a manifest"
	default:
		name = about.Kind + " " + about.Object.String()
		if !about.IsAboutHosts {
			name = strings.TrimPrefix(name, "Service ")
		}
		// Status derives missing gateways from the table.
		found = slices.DeleteFunc(slices.Clone(found), func(f finding.Finding) bool { return f.Code == finding.NoGateway || f.Code == finding.NoTunnel })
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	said := f.problems
	if about.Harmless {
		said = f.notes
	}

	// The source tells the findings about an object's hosts apart from its others.
	isReplaced := func(old finding.Finding) bool { return (old.Code == finding.NotPublished) == about.IsAboutHosts }
	found = append(slices.DeleteFunc(slices.Clone(said[name]), isReplaced), found...)
	if len(found) == 0 {
		delete(said, name)
	} else {
		said[name] = found
	}
}

// Routing implements [kube.Listener].
func (f *findings) Routing(rules []export.RoutingRule) { f.view.setObjectRules(rules) }

func (f *findings) current() (problems, notes map[string][]finding.Finding) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.problems), maps.Clone(f.notes)
}
