package kube

import (
	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
)

// item is a unit of the controller's work. It is also the key of the findings and the status that result from it.
type item struct {
	kind itemKind
	name cache.ObjectName
	// objectKind is the Kubernetes kind of a kindEntrance or a kindRule, such as "Ingress".
	objectKind string
}

// itemKind says what an item stands for.
type itemKind string

const (
	kindCluster   itemKind = "cluster"   // the local cluster's record
	kindService   itemKind = "service"   // the record with a name, from a Service or a ServiceEntry
	kindEntry     itemKind = "entry"     // a ServiceEntry itself
	kindWorkloads itemKind = "workloads" // the WorkloadEntries of a namespace
	kindRules     itemKind = "rules"     // all routing objects
	kindRule      itemKind = "rule"      // one of them; it has findings, but is never queued
	kindHosts     itemKind = "hosts"     // the owners of all host names
	kindEntrance  itemKind = "entrance"  // an object that publishes hosts
)

// The items without a name.
var (
	clusterItem = item{kind: kindCluster}
	rulesItem   = item{kind: kindRules}
	hostsItem   = item{kind: kindHosts}
)

func serviceItem(name cache.ObjectName) item { return item{kind: kindService, name: name} }

// String is unique, so it can be the value of an index.
func (i item) String() string {
	return string(i.kind) + " " + i.name.Namespace + "/" + i.objectKind + ":" + i.name.Name
}

// enqueueRecord has the record of a service rebuilt.
func (w *controller) enqueueRecord(service discovery.Key) {
	w.queue.Add(serviceItem(cache.NewObjectName(service.Split())))
}
