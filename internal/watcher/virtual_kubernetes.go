package watcher

import (
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/discovery/virtual"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/failover"
)

// On Kubernetes, a virtual IP is the ClusterIP of a Service that the leader creates for a service of the clusterset.
// This file gives package virtual the existing objects, in a virtual.World, and gives the source the planned ones.

// The source groups the objects that it creates by the setting of watcher.yaml that asks for them.
const (
	// virtualSetting asks for virtual IPs as Services in the watcher's namespace.
	virtualSetting = "import.virtualIPs"
	// mcsSetting asks for them in the services' own namespaces, with ServiceImports of the Multi-Cluster Services API.
	mcsSetting = "mcs"
)

// objects is the part of [kube.Source] that virtual IPs need.
type objects interface {
	LookAt(service discovery.Key)                                     // enqueues a service for reconciliation
	CreatedServices(setting string) map[discovery.Key]*corev1.Service // nil until the cluster has been read
	CreatedChanged() <-chan struct{}
	Namespace(name string) *corev1.Namespace
	Service(service discovery.Key) *corev1.Service
	Slices(service discovery.Key) []*discoveryv1.EndpointSlice
	ServingSlices(service discovery.Key) []*discoveryv1.EndpointSlice
	ImportSlices() []*discoveryv1.EndpointSlice
	SelectsPods(service discovery.Key) bool
}

// reconcileKubernetes completes world with the local objects, plans the virtual IPs, and has the source (v.local)
// write the changes. before is the previous plan.
func (v *virtualIPs) reconcileKubernetes(c *config.Config, before virtual.IPs, world virtual.World) {
	world.Existing = v.existing()
	if world.Existing == nil {
		return // the source has not read the cluster yet
	}

	world.Slices = func(service discovery.Key) []*discoveryv1.EndpointSlice {
		namespace := v.namespace
		// A Standard virtual IP is one of mcsSetting, and so is in the service's own namespace.
		if world.Existing[service].Standard {
			namespace, _ = service.Split()
		}
		return v.local.Slices(discovery.MakeKey(namespace, virtual.Name(service)))
	}

	tunnelKey := discovery.MakeKey(v.namespace, tunnelService)
	world.Tunnel = v.local.Slices(tunnelKey)
	if svc := v.local.Service(tunnelKey); svc != nil {
		world.TunnelSelector = svc.Spec.Selector
	}

	// Two kinds of EndpointSlices show which of the tunnel's ports are assigned already: reservations, which record
	// a service's port numbers, and the slices of Services with isthmus.dev/import.
	world.Reserved = v.local.Slices(discovery.MakeKey(v.namespace, virtual.Reservations))
	world.Listed = v.local.ImportSlices()
	if c.MCS {
		world.Namespace = v.local.Namespace
	}

	// Services with isthmus.dev/import are updated even in a retired cluster.
	v.updateRetired(c.Cluster)
	if v.imports.Source != nil {
		options := failover.Options{
			Cilium:           c.Import.Cilium,
			ExternalServices: c.Import.ExternalServices,
			NoPodIdentity:    v.pods.State().Disabled,
			IsRetired:        v.isRetired,
		}
		world.Imported = v.imports.Update(options, before, world.Tunnel)
	}
	if v.isRetired {
		return // the tunnel keeps its listeners
	}

	// Store the plan first: LookAt has the source call the makers, which read it.
	plan := before.Next(world)
	v.plan.Store(&plan)
	for _, service := range plan.Since(before) {
		v.local.LookAt(service)
	}
	v.sendToAgents(plan.Usable, plan.Ports)
}

// updateRetired notes whether the local cluster has given up its name (`isthmus retire`). A retirement that was undone
// counts until the local records are back: a watcher that started meanwhile has none until the leader publishes again.
func (v *virtualIPs) updateRetired(cluster string) {
	hasRecords := discovery.FindCluster(*v.table.Records(), cluster) != nil
	awaitsRecords := v.isRetired && !hasRecords
	v.isRetired = v.replica.Retired(cluster) || awaitsRecords
}

// existing returns the virtual IPs that Kubernetes has, or nil if they are not known yet.
func (v *virtualIPs) existing() map[discovery.Key]virtual.Existing {
	existing := map[discovery.Key]virtual.Existing{}
	for _, setting := range []string{virtualSetting, mcsSetting} {
		created := v.local.CreatedServices(setting)
		if created == nil {
			return nil
		}

		isMCS := setting == mcsSetting
		for service, svc := range created {
			// Tenants can forge a Service in their own namespace, so one in the watcher's namespace wins.
			_, isInWatcherNamespace := existing[service]
			if isMCS && isInWatcherNamespace {
				continue
			}
			if isMCS && svc.Name != virtual.Name(service) {
				continue
			}
			existing[service] = v.describeExisting(svc, isMCS)
		}
	}
	return existing
}

// describeExisting describes the Service of a virtual IP. If it has a selector, Kubernetes writes its EndpointSlices:
// Empty says that there are none yet, and Selects that Kubernetes has put endpoints into them.
func (v *virtualIPs) describeExisting(svc *corev1.Service, isMCS bool) virtual.Existing {
	ip := virtual.Existing{
		Addresses: svc.Spec.ClusterIPs,
		Standard:  isMCS,
		Ports:     svc.Spec.Ports,
		Selector:  len(svc.Spec.Selector) > 0,
	}
	if ip.Selector {
		key := discovery.MakeKey(svc.Namespace, svc.Name)
		ip.Empty = len(v.local.Slices(key)) == 0
		ip.Selects = v.local.SelectsPods(key)
	}
	return ip
}

// makers returns, for each setting, the function from which the source gets the desired objects of a service.
func (v *virtualIPs) makers() map[string]kube.Maker {
	return map[string]kube.Maker{
		virtualSetting:   v.makerFor(virtualSetting),
		mcsSetting:       v.makerFor(mcsSetting),
		failover.Setting: v.imports.Slices,
	}
}

// makerFor returns the maker for virtualSetting or mcsSetting. A reservation, the object that records a service's port
// numbers, is in the watcher's namespace, and so always belongs to virtualSetting.
func (v *virtualIPs) makerFor(setting string) kube.Maker {
	isMCS := setting == mcsSetting
	return func(service discovery.Key) (wanted []kube.Object, known bool) {
		plan := v.last()
		all, known := plan.Objects(service, isMCS, v.namespace, v.local.ServingSlices(service))
		if reservation := plan.Reservation(service, v.namespace); reservation != nil && !isMCS {
			all = append(all, reservation)
		}

		for _, o := range all {
			wanted = append(wanted, o)
		}
		return wanted, known
	}
}
