package kube

import (
	"cmp"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/report"
	"github.com/isthmus-dns/isthmus/discovery/kube/kubernetes"
	"github.com/isthmus-dns/isthmus/internal/failover/preflight"
	"github.com/isthmus-dns/isthmus/internal/model/finding"
	"github.com/isthmus-dns/isthmus/internal/pkg/rollout"
	"github.com/isthmus-dns/isthmus/internal/routing/istio"
)

// maxBatch bounds one update: 256 records take 2 ms to make (BenchmarkLook), so the first in a batch does not wait long for the last,
// and 2,000 Services that change together (a node goes) make 8 updates.
const maxBatch = 256

// controller builds the records of a Source. Object changes enqueue items, and one worker processes them.
type controller struct {
	source *Source
	kinds  *kinds
	// queue holds the items of changed objects, each once. It is bounded by the number of Services and of names that slices and exports
	// claim. It has no rate limit, because building a record can't fail and is never retried.
	queue  workqueue.TypedDelayingInterface[item]
	synced chan struct{} // closed when the first update is out

	mu             sync.Mutex // guards the rest; held while an update is built and emitted
	emit           func(discovery.Update)
	uid            string
	local          *discovery.Cluster // the local cluster's record as it was last built
	options        export.Options     // with the local Pod and Service CIDRs
	commonFamily   *corev1.IPFamily   // see syncCommonFamily; nil until it is known
	addresses      addressBook
	exported       map[cache.ObjectName]bool       // the exported Services
	loggedProblems map[item]string                 // the problems that were last logged of an object
	loggedNotes    map[item]string                 // and the notes
	heldUntil      map[cache.ObjectName]time.Time  // until when gateways are held, by Service or gateway set
	switches       map[cache.ObjectName]pathSwitch // see switchPath
	readySince     map[cache.ObjectName]time.Time  // see delayFailback
	statuses       map[item]report.Status          // of declared Services
	reports        workqueue.TypedDelayingInterface[item]
	events         kubernetes.Recorder    // while this replica reports
	claims         map[item][]item        // the ServiceEntries that claimed each service's name at its last sync
	entries        map[item]reportedEntry // by entryItem
	rules          ruleState
	hosts          hostState
	kept           keptRecords

	unusedWorkloads map[string][]istio.UnusedWorkload        // by namespace; see listUnusedWorkloads
	rollouts        map[item]map[export.Object]rollout.Nodes // see followRollouts

	labelReaders labelReaders
	omitted      atomic.Pointer[omissions] // never nil
	ruleUses     atomic.Pointer[[]*istio.Use]
	platform     atomic.Pointer[preflight.Platform]
	backends     sync.Map // of routed Services: discovery.Key → routed.Backend
	desired      sync.Map // what `expose` wants for services: discovery.Key → *desiredObjects
	retired      sync.Map // until when the created gateways of tunnelled services stay: discovery.Key → time.Time
}

func newController(s *Source) *controller {
	w := &controller{
		source: s, queue: workqueue.NewTypedDelayingQueue[item](), synced: make(chan struct{}), options: s.cfg.Options,
		exported: map[cache.ObjectName]bool{}, loggedProblems: map[item]string{}, loggedNotes: map[item]string{},
		heldUntil: map[cache.ObjectName]time.Time{},
		statuses:  map[item]report.Status{}, claims: map[item][]item{}, switches: map[cache.ObjectName]pathSwitch{},
		readySince: map[cache.ObjectName]time.Time{}, entries: map[item]reportedEntry{},
		unusedWorkloads: map[string][]istio.UnusedWorkload{}, rollouts: map[item]map[export.Object]rollout.Nodes{},
	}
	w.options.TrustedNamespaces = append(slices.Clone(w.options.TrustedNamespaces), s.cfg.Namespace)
	w.omitted.Store(&omissions{})
	w.kinds = s.newKinds(w.queue.Add)
	if s.cfg.Pods != nil {
		s.cfg.Pods.OnChange(w.podChanged)
	}
	return w
}

// nextBatch waits for one change and adds those that are already queued, up to limit. It returns nothing when the queue is shut down.
func (w *controller) nextBatch(limit int) []item {
	var batch []item
	// Only this goroutine takes keys out, so what is there stays there.
	for len(batch) == 0 || w.queue.Len() > 0 && len(batch) < limit {
		key, down := w.queue.Get()
		if down {
			break
		}
		w.queue.Done(key) // changes from now on queue it again
		batch = append(batch, key)
	}
	return batch
}

// processBatch makes the records of a batch and emits those that have changed.
func (w *controller) processBatch(batch []item, whole bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	u := discovery.Update{Whole: whole}
	w.buildRecords(batch, &u)
	w.syncHosts(batch, &u)
	w.source.metrics.services.Set(float64(len(w.exported)))
	problems := 0
	for key := range w.loggedProblems {
		if key.kind == kindService || key.kind == kindEntry {
			problems++
		}
	}
	w.source.metrics.problems.Set(float64(problems))
	if whole || u.Cluster != nil || len(u.Services)+len(u.Removed)+len(u.Hosts)+len(u.RemovedHosts) > 0 {
		w.emit(u)
		w.source.metrics.updates.Inc()
	}
	if whole {
		w.source.metrics.synced.Set(1)
		close(w.synced)
		w.source.createdServices.Notify()
	}
}

// buildRecords makes the records of a batch and adds them to the update.
func (w *controller) buildRecords(batch []item, u *discovery.Update) {
	if slices.Contains(batch, clusterItem) { // first, as other records depend on it
		u.Cluster = w.buildClusterRecord()
	}
	if slices.Contains(batch, clusterItem) || slices.Contains(batch, serviceItem(w.tunnelPods())) {
		w.syncAddresses()
	}
	for _, key := range w.kinds.withRoutedServices(batch) {
		delete(w.unusedWorkloads, key.name.Namespace)

		switch key.kind {
		case kindEntry: // it claims no name
			w.syncEntries(key, false, nil)
		case kindService:
			w.syncService(key.name, u)
		default:
		}
	}
	if slices.Contains(batch, rulesItem) { // last, as it reports the exports of ServiceEntries
		w.syncRules()
	}
}

// syncService builds the record of one Service and adds it, or its removal, to the update. A ServiceEntry's record is used if no Service has the
// name.
func (w *controller) syncService(key cache.ObjectName, u *discovery.Update) {
	service := discovery.MakeKey(key.Namespace, key.Name)
	in := w.kinds.exportInput(key)
	isRouted := w.useBackend(key, &in)
	w.useSubsets(key, &in)
	in.Slices = w.source.nodes.WithdrawEndpoints(service, in.Slices)
	in.Cluster, in.Opts = w.local, w.optionsFor(key.Namespace)
	if e := getObject[serviceExport](w.kinds.exports, key.String()); e != nil && in.Export != nil {
		in.Export.Metadata = e.ObjectMeta
	}
	in.Hold = func(s *discovery.Service) { w.holdService(key, s) }
	in.Published = w.published
	in.CommonFamily = w.commonFamilyFor(in.Second)
	in.Rollout = w.followRollouts(serviceItem(key))
	checker := w.source.cfg.Checks
	var checks []discovery.EndpointCheck
	if checker != nil {
		in.Down = func(c discovery.EndpointCheck) bool {
			checks = append(checks, c)
			return checker.Down(service, c)
		}
	}
	result := export.Build(in)
	if !result.Awaits {
		delete(w.heldUntil, key)
	}
	w.retireGateways(service, &in, result.Service)
	w.applyExpose(service, &result)
	warnings, notes := result.Findings(export.Declared(&in, &result))
	w.logFindings(serviceProblems, serviceItem(key), key.Name, warnings)
	w.logFindings(serviceNotes, serviceItem(key), key.Name, notes)
	var status *report.Status // with `export: all`, most owners did not request the export and get no Events unless it is omitted
	if isOmitted := w.isOmitted(result.Service); isOmitted || export.Declared(&in, &result) {
		status = report.NewStatus(&result, w.options.SharesNetwork)
		status.IsOmitted = isOmitted
	}
	w.setStatus(serviceItem(key), status)
	if entry := w.syncEntries(serviceItem(key), result.Service != nil, in.Down); entry != nil {
		result = *entry
	}
	w.switchPath(key, &result)
	w.delayFailback(key, result.Service)
	w.delayFailover(key, result.Service)
	if checker != nil {
		checker.Check(service, checks)
	}
	if kept := w.keptService(key); kept != nil {
		result = export.Result{Service: kept}
	}
	switch {
	case result.Service != nil:
		w.exported[key] = true
		u.Services = append(u.Services, result.Service)
		if isRouted {
			u.Routed = append(u.Routed, service)
		}
		if result.Members != nil {
			if u.Members == nil {
				u.Members = map[discovery.Key][]discovery.Endpoint{}
			}
			u.Members[service] = result.Members
		}
	case w.exported[key]:
		delete(w.exported, key)
		u.Removed = append(u.Removed, service)
	}
}

// buildClusterRecord returns the local cluster's record if it has changed, else nil.
func (w *controller) buildClusterRecord() *discovery.Cluster {
	nodes := filterByType[*corev1.Node](w.kinds.nodes.List())
	w.syncNetworks(nodes)
	w.platform.Store(new(preflight.PlatformOf(nodes)))
	cfg, set := &w.source.cfg, w.source.settings()
	w.syncExpose(set.Expose)
	w.syncCommonFamily()
	record := set.record(nodes, w.uid)
	if cfg.Cluster != nil {
		record = cfg.Cluster(nodes, w.uid)
	}
	if record == nil {
		return nil
	}
	if cfg.Cluster == nil || cfg.Gateways != nil {
		record.GatewaySets = w.gatewaySets(set.Gateways)
		w.holdSets(record.Name, record.GatewaySets)
		w.takeTunnel(record)
	}
	w.addNetworks(record)
	if reflect.DeepEqual(w.local, record) {
		return nil
	}
	if w.local == nil || !reflect.DeepEqual(w.local.GatewaySets, record.GatewaySets) || !reflect.DeepEqual(w.local.Tunnel, record.Tunnel) {
		w.enqueueExported() // a Service's reachability may depend on these
	}
	w.local = record
	return record
}

// record returns the cluster's record as far as the settings and the nodes have it, nil if it has none.
func (s *Settings) record(nodes []*corev1.Node, uid string) *discovery.Cluster {
	if s.Cluster == nil || s.Cluster.Name == "" {
		return nil
	}
	record := *s.Cluster
	record.UID = cmp.Or(record.UID, uid)
	record.Instance = cmp.Or(record.Instance, uid)
	if record.Instance == record.UID {
		record.Instance = ""
	}
	if record.Locality == (discovery.Locality{}) {
		record.Locality = export.ClusterLocality(nodes)
	}
	return &record
}

// gatewaySets resolves the configured entries to gateway sets.
func (w *controller) gatewaySets(entries []export.SetEntry) []discovery.GatewaySet {
	in := export.SetInput{
		Service: func(at export.Object) (*corev1.Service, []*discoveryv1.EndpointSlice) {
			return getObject[corev1.Service](w.kinds.services, at.String()), listByIndex[*discoveryv1.EndpointSlice](w.kinds.slices, byService, at.String())
		},
		Ingress: finder[networkingv1.Ingress](w.kinds.ingresses), Gateway: finder[export.Gateway](w.kinds.gateways),
		Nodes: w.kinds.node, Balancers: w.kinds.balancers, Rollout: w.followRollouts(clusterItem), Opts: w.options,
	}
	sets, problems := export.GatewaySets(append(slices.Clip(entries), w.kinds.tunnelEntries()...), in)
	if i := slices.IndexFunc(sets, func(s discovery.GatewaySet) bool { return s.Name == tunnelSet }); i >= 0 {
		for j := range sets[i].Gateways {
			sets[i].Gateways[j].Kind = discovery.GatewayTunnel // clients must not use them
		}
	}
	w.source.metrics.setProblems.Set(float64(len(problems)))
	w.logFindings(gatewaySetProblems, clusterItem, "", finding.FromTexts(finding.ExportProblem, problems...))
	return sets
}

// syncNetworks updates the local Pod and Service CIDRs. A change can invalidate gateway addresses, so it requeues the exported Services.
func (w *controller) syncNetworks(nodes []*corev1.Node) {
	var ranges []string
	for _, r := range filterByType[*networkingv1.ServiceCIDR](w.kinds.serviceCIDRs.List()) {
		ranges = append(ranges, r.Spec.CIDRs...)
	}
	pods, services := export.PodNetworks(nodes), export.Networks(export.ParsePrefixes(ranges))
	if slices.Equal(pods, w.options.PodCIDRs) && slices.Equal(services, w.options.ServiceCIDRs) {
		return
	}
	w.options.PodCIDRs, w.options.ServiceCIDRs = pods, services
	w.enqueueExported()
	for key := range w.hosts.entrances {
		w.queue.Add(key)
	}
	w.source.log.Debug("local networks", slog.Any("pods", pods), slog.Any("services", services))
}

// addNetworks adds the cluster's networks to its record, so that remote clusters can detect overlaps. If there are too many, it widens
// them: gaps between the CIDRs of nodes belong to the cluster too. If they don't fit into the record they are omitted, because the gateways
// are more important.
func (w *controller) addNetworks(record *discovery.Cluster) {
	with := *record
	with.PodCIDRs = export.Cover(w.options.PodCIDRs, discovery.MaxCIDRs)
	with.ServiceCIDRs = export.Cover(w.options.ServiceCIDRs, discovery.MaxCIDRs)
	if len(with.ServiceCIDRs) == 0 {
		with.ServiceCIDRs = export.Cover(w.clusterIPs(), discovery.MaxCIDRs)
	}
	if export.Roomy(&with) {
		*record = with
	}
}

// clusterIPs returns the addresses of all Services. They substitute for ServiceCIDRs where there are none: before Kubernetes 1.33, and in
// manifests. Without them, a remote cluster could redirect local clients to local Services.
func (w *controller) clusterIPs() []netip.Prefix {
	var all []netip.Prefix
	for _, svc := range filterByType[*corev1.Service](w.kinds.services.List()) {
		for _, text := range append([]string{svc.Spec.ClusterIP}, svc.Spec.ClusterIPs...) { // manifests may have only the first
			if a, err := netip.ParseAddr(text); err == nil {
				all = append(all, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
	return all
}

// enqueueExported enqueues everything that is exported, or was refused.
func (w *controller) enqueueExported() {
	for key := range w.exported {
		w.queue.Add(serviceItem(key))
	}
	for key := range w.loggedProblems {
		if key.kind == kindService && getObject[corev1.Service](w.kinds.services, key.name.String()) != nil {
			w.queue.Add(key)
		}
	}
	for _, e := range filterByType[*export.ServiceEntry](w.kinds.entries.List()) { // one without a usable endpoint is not sent
		w.kinds.entryChanged(e)
	}
}

// tunnelSet is the gateway set that becomes [discovery.Cluster.Tunnel]. No set in watcher.yaml can have this name.
const tunnelSet = "of the tunnel"

// tunnelPort is the name of the tunnel's port at the Service isthmus-gossip.
const tunnelPort = "tunnel"

// tunnelService is the Service through which remote clusters reach the tunnel.
func (k *kinds) tunnelService() export.Object {
	return export.Object{Namespace: k.source.cfg.Namespace, Name: gossipService}
}

// tunnelEntries returns the entry of tunnelSet: the tunnel port of the Service isthmus-gossip. It returns none if the Service has no such
// port, or if watcher.yaml sets the tunnel's address.
func (k *kinds) tunnelEntries() []export.SetEntry {
	at := k.tunnelService()
	svc := getObject[corev1.Service](k.services, at.String())
	if c := k.source.settings().Cluster; svc == nil || c == nil || len(c.Tunnel) > 0 {
		return nil
	}
	i := slices.IndexFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool { return p.Name == tunnelPort })
	if i < 0 {
		return nil
	}
	gateway := discovery.Gateway{Port: uint16(svc.Spec.Ports[i].Port), Check: discovery.CheckTLS, Weight: 1}
	return []export.SetEntry{{Set: tunnelSet, From: export.FromService, Object: at, Gateway: gateway}}
}

// takeTunnel moves tunnelSet to its place in the record.
func (w *controller) takeTunnel(record *discovery.Cluster) {
	record.GatewaySets = slices.DeleteFunc(record.GatewaySets, func(s discovery.GatewaySet) bool {
		if s.Name == tunnelSet {
			record.Tunnel = s.Gateways
		}
		return s.Name == tunnelSet
	})
}
