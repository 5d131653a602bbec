package kube

import (
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube/internal/nodes"
	"github.com/isthmus-dns/isthmus/internal/pkg/nodeprobe"
)

// newNodeTracker connects package nodes, which finds dead nodes. network is nil for the real one.
func (s *Source) newNodeTracker(network nodeprobe.Network) *nodes.Tracker {
	w := s.controller
	return nodes.New(nodes.Config{
		Client: s.cfg.Client, Dynamic: s.cfg.Dynamic, Namespace: s.cfg.Namespace, Identity: s.cfg.Identity,
		AllowLoopback: s.cfg.Options.AllowLoopback, CanServeRemotely: s.cfg.CanServeRemotely, Leads: s.Holds,
		Node: w.kinds.node, Slices: s.Slices,
		AllSlices: func() []*discoveryv1.EndpointSlice {
			return filterByType[*discoveryv1.EndpointSlice](w.kinds.slices.List())
		},
		EnqueueRecord: w.enqueueRecord, EnqueueObjects: s.LookAt,
		Network: network, Log: s.log, Count: s.metrics.nodes,
	})
}

// ServingSlices is Slices with those of a routed Service's backend. Endpoints that are withdrawn because of a dead node are marked as not
// ready.
func (s *Source) ServingSlices(service discovery.Key) []*discoveryv1.EndpointSlice {
	return slices.Concat(s.nodes.ApplyWithdrawal(service, s.Slices(service)), s.Backend(service).Slices)
}

// NodeHealth says how well the cluster is prepared for a dead node.
type NodeHealth struct {
	// Probed counts the nodes whose death would be noticed before Kubernetes does. Unprobed are others that have an agent.
	Probed   int
	Unprobed []string
	// Dead are the nodes that do not reply, although Kubernetes reports them as ready.
	Dead []string
	// PodError is why Isthmus's Pods on them stay ready, or nil.
	PodError error
	// SharedNodes has the Deployments of Isthmus whose replicas are all on one node, although others are available.
	SharedNodes map[string]string
	// WitnessError is why the log of an agent on a live node cannot be read, which every verdict is checked by, or nil.
	WitnessError error
}

// NodeHealth returns the current state.
func (s *Source) NodeHealth() NodeHealth { return NodeHealth(s.nodes.Health()) }
