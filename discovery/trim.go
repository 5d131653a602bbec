package discovery

import "slices"

// Trim adapts a record from a newer version, which may have unknown values and longer lists. It drops those instead of
// losing the whole record. Validate still rejects what Trim cannot repair. The caller must own the slices.
func (s *Service) Trim() {
	if s.Kind > KindExternal {
		s.Kind = KindHeadless
		if len(s.ClusterIPs) > 0 {
			s.Kind = KindClusterIP
		}
	}

	s.Weight = min(s.Weight, MaxWeight)
	if s.Failover != nil {
		s.Failover.MaxRequests = min(s.Failover.MaxRequests, MaxRequestsPerEndpoint)
	}

	s.trimPorts()
	s.ClusterIPs = truncate(s.ClusterIPs, MaxAddresses)
	s.Endpoints = keepValid(s.Endpoints, MaxEndpoints, Endpoint.validate)
	s.Counts = truncate(s.Counts, MaxZones)
	s.Aliases = keepValid(s.Aliases, MaxAliases, ValidHostname)
	s.Subsets = keepValid(s.Subsets, MaxSubsets, Subset.validate)
	s.Gateways = trimGateways(s.Gateways)

	// An empty list would allow all clients. So if no rule is valid, s.Clients stays a list of empty strings, as
	// keepValid has left it, and Validate rejects the record.
	if rules := keepValid(s.Clients, MaxClients, validClientRule); len(rules) > 0 {
		s.Clients = rules
	}

	if s.Imported.Validate() != nil {
		s.Imported = nil
	}
	if s.Check.validate() != nil {
		s.Check = nil
	}
}

// trimPorts drops invalid and excess ports. Groups of Pods list their target ports in the order of s.Ports, so they
// must lose the invalid ones too.
func (s *Service) trimPorts() {
	if s.Pods != nil {
		trimTargetPorts(s.Pods.Groups, s.Ports)
	}
	for _, subset := range s.Subsets {
		trimTargetPorts(subset.Groups, s.Ports)
	}
	s.Ports = keepValid(s.Ports, MaxPorts, Port.validate)
}

// trimTargetPorts keeps only the target ports that belong to a valid one of the service's ports.
func trimTargetPorts(groups []PodGroup, ports []Port) {
	for g := range groups {
		var kept []uint16
		for i, target := range groups[g].Ports {
			if i < len(ports) && ports[i].validate() == nil {
				kept = append(kept, target)
			}
		}
		groups[g].Ports = truncate(kept, MaxPorts)
	}
}

// Trim is [Service.Trim] for a cluster's own record.
func (c *Cluster) Trim() {
	c.UID = c.UID[:min(len(c.UID), MaxUID)]
	c.Instance = c.Instance[:min(len(c.Instance), MaxUID)]
	if validVersion(c.Version) != nil {
		c.Version = "unknown"
	}

	c.PodCIDRs = truncate(c.PodCIDRs, MaxCIDRs)
	c.ServiceCIDRs = truncate(c.ServiceCIDRs, MaxCIDRs)
	c.Features = keepValid(c.Features, MaxFeatures, ValidLabel)

	for i := range c.GatewaySets {
		c.GatewaySets[i].Gateways = trimGateways(c.GatewaySets[i].Gateways)
	}
	c.Tunnel = trimGateways(c.Tunnel)
	c.Via = keepValid(c.Via, MaxRelays, Relay.validate)
	c.GatewaySets = keepValid(c.GatewaySets, MaxGateways, GatewaySet.validate)
}

// trimGateways drops invalid gateways, unless all are invalid: a service without gateways would fall back to its
// cluster's, which may not route to it.
func trimGateways(gateways []Gateway) []Gateway {
	for i := range gateways {
		g := &gateways[i]
		g.Addresses = truncate(g.Addresses, MaxAddresses)
		g.Weight = min(g.Weight, MaxWeight)
	}

	valid := func(g Gateway) error { return validGateways([]Gateway{g}) }
	if !slices.ContainsFunc(gateways, func(g Gateway) bool { return valid(g) == nil }) {
		return gateways
	}
	return keepValid(gateways, MaxGateways, valid)
}

// keepValid returns the valid entries of a list, at most limit. It filters in place, and zeroes the freed entries.
func keepValid[T any](list []T, limit int, valid func(T) error) []T {
	return truncate(slices.DeleteFunc(list, func(v T) bool { return valid(v) != nil }), limit)
}

// truncate returns at most limit entries, and nil for none, as a decoder does.
func truncate[T any](list []T, limit int) []T {
	if len(list) == 0 {
		return nil
	}
	return slices.Clip(list[:min(len(list), limit)])
}
