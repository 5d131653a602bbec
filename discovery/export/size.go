package export

import (
	"cmp"
	"hash/crc32"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/finding"
)

// This file bounds the encoded size of records, and selects the gateways and endpoints that fit. That applies to the records
// of services, and to the cluster's own record, which has its gateway sets.
//
// Remote clusters reject a record of more than 16 KiB, and a rejected cluster record takes all its gateway sets with it.
//
// Sizes are upper bounds of the protobuf encoding, in bytes. A string or a nested message adds a tag and a 2-byte length,
// and a number takes 5 bytes. The literal in each sum covers these overheads and the message's numbers and flags.

const (
	// maxRecordSize limits the record of a service or a cluster.
	maxRecordSize = 16 << 10
	// maxGatewaysSize limits a service's own gateways. 64 with an address of each family take 3,700 bytes.
	maxGatewaysSize = 4 << 10
	// maxSetsSize limits all gateway sets of a cluster together. The other fields of its record take less than 3,100 bytes,
	// CIDRs included.
	maxSetsSize = 12 << 10
	// usualEndpointSize limits a service's endpoints, to leave space for its other fields. 250 IPv4 endpoints with names like
	// "orders-12" and "us-west1-a" take 9,500 bytes. Only the named Pods of a headless service may take more, if the other
	// fields leave space.
	usualEndpointSize = 10 << 10
)

func sizeOfStrings(texts ...string) (n int) {
	for _, s := range texts {
		n += 3 + len(s)
	}
	return n
}

func ofAddresses(addrs []netip.Addr) (n int) {
	for _, a := range addrs {
		n += 2 + a.BitLen()/8
	}
	return n
}

func sizeOfGateways(gateways ...discovery.Gateway) (n int) {
	for i := range gateways {
		n += 15 + sizeOfStrings(gateways[i].Hostname, gateways[i].Zone) + ofAddresses(gateways[i].Addresses)
		if gateways[i].IsLeaving {
			n += 2
		}
	}
	return n
}

func sizeOfEndpoints(endpoints ...discovery.Endpoint) (n int) {
	for i := range endpoints {
		n += 11 + endpoints[i].Addr.BitLen()/8 + len(endpoints[i].Hostname) + len(endpoints[i].Zone)
		if endpoints[i].NotServing {
			n += 2
		}
	}
	return n
}

func sizeOfPodGroup(g discovery.PodGroup) int { return 6 + 3*len(g.Ports) + ofAddresses(g.Addrs) }

func sizeOfSubset(s discovery.Subset) int {
	n := 14 + sizeOfStrings(s.Name)
	for _, g := range s.Groups {
		n += sizeOfPodGroup(g)
	}
	return n
}

func sizeOfService(s *discovery.Service) int {
	n := 27 + sizeOfStrings(s.Namespace, s.Name, s.GatewaySet) + sizeOfStrings(s.Aliases...) + ofAddresses(s.ClusterIPs)
	n += sizeOfGateways(s.Gateways...) + sizeOfEndpoints(s.Endpoints...)
	for i := range s.Ports {
		n += 14 + sizeOfStrings(s.Ports[i].Name, s.Ports[i].AppProtocol)
	}
	for i := range s.Counts {
		n += 17 + sizeOfStrings(s.Counts[i].Zone)
		if s.Counts[i].Unreached > 0 {
			n += 6
		}
	}

	// Most records lack the remaining fields.
	n += ofFlags(s.ProxyHeader == discovery.ProxyNoTLVs, s.OwnPods, s.ManualEndpoints, s.PerRequest, s.NoDirect)
	n += ofImported(s.Imported) + ofPods(s.Pods)
	if len(s.Clients) > 0 {
		n += 27 + sizeOfStrings(s.Clients...) + len(s.Clients) // with their flags, and a second byte for each tag
	}
	if s.Failover != nil {
		n += 25 // this includes WaitUntil, which is set later
	}
	if s.Check != nil {
		n += 12 + sizeOfStrings(s.Check.Path)
	}
	for _, subset := range s.Subsets {
		n += sizeOfSubset(subset)
	}
	return n
}

// ofFlags returns the size of boolean fields, which are encoded only if they are true.
func ofFlags(flags ...bool) (n int) {
	for _, isSet := range flags {
		if isSet {
			n += 3
		}
	}
	return n
}

func ofImported(imported *discovery.Imported) int {
	if imported == nil {
		return 0
	}

	n := 15 + sizeOfStrings(imported.TrafficDistribution)
	for _, entries := range []map[string]string{imported.Labels, imported.Annotations} {
		for key, value := range entries {
			n += 3 + sizeOfStrings(key, value)
		}
	}
	return n
}

func ofPods(pods *discovery.Pods) int {
	if pods == nil {
		return 0
	}

	n := 6
	if pods.BackendIP.IsValid() {
		n += 18
	}
	for _, g := range pods.Groups {
		n += sizeOfPodGroup(g)
	}
	return n
}

// sizeOfEmptySet returns the size of a gateway set without its gateways.
func sizeOfEmptySet(name string) int { return 3 + sizeOfStrings(name) }

func sizeOfCluster(c *discovery.Cluster) int {
	n := sizeOfStrings(c.Name, c.UID, c.Instance, c.Network, c.Locality.String()) + 6
	for _, p := range slices.Concat(c.PodCIDRs, c.ServiceCIDRs) {
		n += 3 + p.Addr().BitLen()/8
	}
	for _, set := range c.GatewaySets {
		n += sizeOfEmptySet(set.Name) + sizeOfGateways(set.Gateways...)
	}
	return n
}

// gatewaysWithin returns the first gateways that fit.
func gatewaysWithin(maxBytes int, gateways []discovery.Gateway) []discovery.Gateway {
	for i := range gateways {
		maxBytes -= sizeOfGateways(gateways[i])
		if maxBytes < 0 {
			return slices.Clone(gateways[:i])
		}
	}
	return gateways
}

// endpointsWithin returns as many endpoints as fit. If it has to choose, it reorders its argument, and returns the
// chosen endpoints sorted by address.
func endpointsWithin(all []discovery.Endpoint, maxCount, maxBytes int) []discovery.Endpoint {
	if len(all) <= maxCount && sizeOfEndpoints(all...) <= maxBytes {
		return slices.Clip(all)
	}

	slices.SortFunc(all, func(x, y discovery.Endpoint) int {
		return cmp.Or(cmp.Compare(rank(x), rank(y)), x.Addr.Compare(y.Addr))
	})
	count := 0
	for count < min(len(all), maxCount) && sizeOfEndpoints(all[count]) <= maxBytes {
		maxBytes -= sizeOfEndpoints(all[count])
		count++
	}

	kept := slices.Clone(all[:count]) // don't retain an array that may be 100 times as long
	slices.SortFunc(kept, func(x, y discovery.Endpoint) int { return x.Addr.Compare(y.Addr) })
	return kept
}

// rank is lower for the endpoints to keep. Ready ones come first. Within both groups, a hash of the address decides, so that
// all zones are represented, and adding or removing an endpoint displaces at most one other.
func rank(e discovery.Endpoint) uint64 {
	hash := uint64(crc32.ChecksumIEEE(e.Addr.AsSlice()))
	if e.Ready {
		return hash
	}
	return 1<<32 + hash
}

// fitRecord drops the endpoints that exceed the size limit. It returns why the record still can't be published, or "".
func fitRecord(record *discovery.Service, r *report) (reason string) {
	if zones := len(record.Counts); zones > discovery.MaxZones {
		r.problem("its endpoints are in %d zones, at most %d are allowed: correct the nodes' label %s",
			zones, discovery.MaxZones, corev1.LabelTopologyZone)
		return ReasonBeyondBounds
	}
	if err := record.Validate(); err != nil {
		r.problem("%v", err)
		return ReasonBeyondBounds
	}

	// Endpoints can be dropped, but aliases and ports can't.
	if excess := sizeOfService(record) - maxRecordSize; excess > 0 {
		maxBytes := sizeOfEndpoints(record.Endpoints...) - excess
		record.Endpoints = endpointsWithin(record.Endpoints, discovery.MaxEndpoints, maxBytes)
	}
	if n := sizeOfService(record); n > maxRecordSize {
		r.problem("the record takes up to %d bytes, at most %d are allowed: remove some aliases or ports", n, maxRecordSize)
		return ReasonBeyondBounds
	}
	return ""
}

// overflowEndpoints returns all endpoints of a headless Service if they don't fit into its record, or else nil.
func overflowEndpoints(record *discovery.Service, endpoints []endpoint) []discovery.Endpoint {
	if record.Kind != discovery.KindHeadless || len(record.Endpoints) == len(endpoints) {
		return nil
	}

	all := endpointsWithIP(endpoints, record.Kind) // a record never lists those with only a host name
	if len(record.Endpoints) >= len(all) {
		return nil
	}
	return all
}

// wantedBytes returns the size that a record would have with as many endpoints as a record may hold. overflow is the
// result of overflowEndpoints. The size does not depend on how many endpoints the record lists now.
func wantedBytes(record *discovery.Service, overflow []discovery.Endpoint) int {
	if overflow == nil {
		return sizeOfService(record)
	}

	withoutEndpoints := sizeOfService(record) - sizeOfEndpoints(record.Endpoints...)
	listable := truncate(overflow, discovery.MaxEndpoints)
	return min(withoutEndpoints+sizeOfEndpoints(listable...), maxRecordSize)
}

// Roomy reports whether the record that describes a cluster itself is certain to be within the size limit.
func Roomy(c *discovery.Cluster) bool { return sizeOfCluster(c) <= maxRecordSize }

// truncate returns the first items of a list. It copies them, so that the memory of the others is freed.
func truncate[T any](list []T, limit int) []T {
	if len(list) <= limit {
		return list
	}
	return append([]T(nil), list[:limit]...)
}

// A cut is the finding that only a part of a list is used, because the list exceeds a limit. Most cuts are reported where
// the list is truncated. The functions below report the cuts whose effect depends on the Service's path, which is known only
// once its record is final.

const (
	// maxTunnelledName is the longest HOST.CLUSTER.NAME.NAMESPACE of a member that the tunnel can serve. A longer name
	// gets no virtual IP: see answer.MaxMemberKey.
	maxTunnelledName = 2*discovery.MaxLabel + 1
	// maxDomainName is the longest name in DNS, without its final dot (RFC 1035 section 2.3.4).
	maxDomainName = 253
)

// reportPathCuts reports the members, endpoints and port checks that remote clients miss. hasPath is false if neither
// a gateway nor the tunnel was found.
func (in *serviceState) reportPathCuts(record *discovery.Service, hasPath bool, r *report) {
	// An omitted member is no loss if a gateway is the only path: it balances across all members, so no member's name resolves.
	isOnlyBehindGateway := hasPath && !record.Tunnel && !in.Opts.SharesNetwork
	omitsMembers := false
	if record.Kind == discovery.KindHeadless && !isOnlyBehindGateway {
		omitsMembers = in.reportMemberCuts(record, r)
	}
	if in.omitsEndpoints(record) && !omitsMembers { // one finding about the list is enough
		in.reportEndpointCuts(record, r)
	}
	if !record.Tunnel {
		in.reportUncheckedPorts(record, r)
	}
}

// omitsEndpoints reports whether a record's list lacks endpoints that have an IP address. An empty list is not cut: the
// records of most ClusterIP Services have none.
func (in *serviceState) omitsEndpoints(record *discovery.Service) bool {
	listed := len(record.Endpoints)
	if listed == 0 || listed >= len(in.endpoints) { // the usual cases, which need no copy of the endpoints
		return false
	}
	return listed < len(endpointsWithIP(in.endpoints, record.Kind))
}

// reportEndpointCuts reports the omitted endpoints of a record, if remote clients miss them.
func (in *serviceState) reportEndpointCuts(record *discovery.Service, r *report) {
	listedReady, allReady := int(record.Listed().Ready), int(record.Ready())
	hasOnlyMachines := record.Kind == discovery.KindExternal && len(record.ClusterIPs) == 0 // no ClusterIP to dial instead

	switch {
	case in.Opts.SharesNetwork: // clients connect to the listed endpoints
		r.addCut(finding.CutEndpoints, listedReady, allReady)
	case record.Tunnel && hasOnlyMachines: // the tunnel connects to the listed machines, as it does to Pods
		r.addCut(finding.CutDialledPods, listedReady, allReady)
	}
}

// reportMemberCuts reports the members that have no name in remote clusters: the omitted ones, and those with long names.
func (in *serviceState) reportMemberCuts(record *discovery.Service, r *report) (omitsMembers bool) {
	names := namesOf(record.Endpoints)
	total := len(names)
	if in.omitsEndpoints(record) {
		total = len(namesOf(endpointsWithIP(in.endpoints, record.Kind)))
	}

	// In a crowded cluster, which is near its quota, a record that could list more addresses has run out of bytes.
	const addressesPerMember = 2 // one in each IP family
	isCutByQuota := in.IsCrowded && len(record.Endpoints)+addressesPerMember <= discovery.MaxEndpoints
	switch {
	case len(names) == total: // none is omitted
	case isCutByQuota:
		r.addCut(finding.CutCrowdedMembers, len(names), total)
	default:
		r.addCut(finding.CutMembers, len(names), total)
	}

	if resolvable := in.countShortNames(record, names); resolvable < len(names) {
		r.addCut(finding.CutMemberNames, resolvable, total) // of all members, because the omitted ones do not resolve either
	}
	return len(names) < total
}

// namesOf returns the host names of some endpoints.
func namesOf(endpoints []discovery.Endpoint) map[string]bool {
	names := map[string]bool{}
	for _, e := range endpoints {
		if e.Hostname != "" {
			names[e.Hostname] = true
		}
	}
	return names
}

// countShortNames counts the members whose full name is short enough to resolve.
func (in *serviceState) countShortNames(record *discovery.Service, hosts map[string]bool) (count int) {
	maxName := maxDomainName - len("."+in.Opts.zones()[0])
	if record.Tunnel {
		maxName = min(maxName, maxTunnelledName)
	}

	cluster := cmp.Or(in.Cluster, &discovery.Cluster{}).Name
	for host := range hosts {
		if len(host+"."+cluster+"."+string(record.Key())) <= maxName {
			count++
		}
	}
	return count
}

// reportUncheckedPorts reports the TCP ports that remote clusters do not health-check at a gateway.
func (in *serviceState) reportUncheckedPorts(record *discovery.Service, r *report) {
	if len(record.Ports) <= discovery.MaxPortChecks {
		return
	}

	for _, g := range cmp.Or(in.Cluster, &discovery.Cluster{}).GatewaysFor(record) {
		if g.Check == discovery.CheckNone {
			continue
		}

		// Several ports may map to one port of the gateway, whose check then covers them all.
		checks := g.PortChecks(nil, record)
		checked, total := 0, 0
		for i := range record.Ports {
			p := &record.Ports[i]
			if p.Protocol != discovery.TCP || p.NoGateway || p.Metrics() {
				continue
			}
			total++
			if slices.ContainsFunc(checks, func(c discovery.PortCheck) bool { return c.Port == g.PortFor(p) }) {
				checked++
			}
		}
		if checked < total {
			r.addCut(finding.CutCheckedPorts, checked, total)
			return
		}
	}
}
