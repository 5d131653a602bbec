package kube

import "github.com/isthmus-dns/isthmus/internal/nodeprobe"

// ProbeThrough replaces the network of the node probes. Call it before they run.
func (s *Source) ProbeThrough(network nodeprobe.Network) {
	s.nodes.prober = nodeprobe.New(nodeprobe.Config{Nodes: s.nodes.targets, Witness: s.nodes.isReachedByAPIServer, Network: network, Log: s.log})
}
