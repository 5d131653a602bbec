package part

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// This file converts between a discovery.Service, which explains the fields, and its record, the protobuf message that
// a cluster publishes for an exported Service.

// ServiceKey returns the key of a service's record.
func ServiceKey(k discovery.Key) string {
	namespace, name := k.Split()
	return "s/" + namespace + "/" + name
}

// ParseServiceKey is the inverse of ServiceKey. ok is false for other records.
func ParseServiceKey(key string) (k discovery.Key, ok bool) {
	namespace, name, ok := splitServiceKey(key)
	if !ok {
		return "", false
	}
	return discovery.MakeKey(namespace, name), true
}

func splitServiceKey(key string) (namespace, name string, ok bool) {
	rest, ok := strings.CutPrefix(key, "s/")
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, "/")
}

// EncodeService returns a service's record.
func EncodeService(s *discovery.Service) ([]byte, error) {
	w := &wire.Service{
		Namespace:       s.Namespace,
		Name:            s.Name,
		Kind:            uint32(s.Kind),
		Ports:           convert(s.Ports, encodePort),
		ClusterIps:      convert(s.ClusterIPs, netip.Addr.AsSlice),
		Counts:          convert(s.Counts, encodeZoneCount),
		Endpoints:       convert(s.Endpoints, encodeEndpoint),
		GatewaySet:      s.GatewaySet,
		Gateways:        convert(s.Gateways, encodeGateway),
		Subsets:         convert(s.Subsets, encodeSubset),
		Weight:          s.Weight,
		Aliases:         s.Aliases,
		ClientAffinity:  s.ClientAffinity,
		ExportedAt:      s.ExportedAt,
		Drained:         s.Drained,
		Tunnel:          s.Tunnel,
		Clients:         s.Clients,
		ProxyProtocol:   s.ProxyHeader != discovery.ProxyOff,
		ProxyNoTlvs:     s.ProxyHeader == discovery.ProxyNoTLVs,
		Switching:       s.Switching,
		CheckLocal:      s.CheckLocal,
		Audit:           s.Audit,
		NoDirect:        s.NoDirect,
		PerRequest:      s.PerRequest,
		Withdrawn:       s.Withdrawn,
		OwnPods:         s.OwnPods,
		ManualEndpoints: s.ManualEndpoints,
		Check:           encodeServerCheck(s.Check),
		Failover:        encodeFailover(s.Failover),
		Pods:            encodePods(s.Pods),
		Imported:        encodeImported(s.Imported),
	}
	return deterministic.Marshal(w)
}

// WithdrawnAddr is the cluster IP of a withdrawn service: a link-local address that RFC 3927 reserves, and that no tunnel dials.
var WithdrawnAddr = netip.MustParseAddr("169.254.0.0")

// DecodeService decodes and validates a service's record. The record must be about the service that its key names.
func DecodeService(key discovery.Key, value []byte) (*discovery.Service, error) {
	w := &wire.Service{}
	if err := proto.Unmarshal(value, w); err != nil {
		return nil, fmt.Errorf("service record: %w", err)
	}

	d := &decoder{}
	s := d.service(w)
	if d.err != nil {
		return nil, d.err
	}
	if s.Key() != key {
		return nil, fmt.Errorf("service record: is about %q", s.Key())
	}

	// A later release may send unknown values or longer lists. Trim drops those, so that the service stays usable.
	if s.Validate() != nil {
		s.Trim()
	}
	return s, s.Validate()
}

func (d *decoder) service(w *wire.Service) *discovery.Service {
	// Stored data: a record may have its rules in client_rules. clients then has only the rules for whole clusters, the
	// placeholder "isthmus-no-cluster", or nothing.
	clients := w.Clients
	if len(w.ClientRules) > 0 {
		clients = w.ClientRules
	}

	s := &discovery.Service{
		Namespace:       intern(w.Namespace),
		Name:            w.Name,
		Kind:            discovery.Kind(clampEnum(w.Kind)),
		Ports:           convert(w.Ports, d.servicePort),
		ClusterIPs:      convert(w.ClusterIps, d.addr),
		Counts:          convert(w.Counts, decodeZoneCount),
		Endpoints:       convert(w.Endpoints, d.endpoint),
		GatewaySet:      intern(w.GatewaySet),
		Gateways:        convert(w.Gateways, d.gateway),
		Subsets:         convert(w.Subsets, d.subset),
		Weight:          w.Weight,
		Aliases:         w.Aliases,
		ClientAffinity:  w.ClientAffinity,
		ExportedAt:      w.ExportedAt,
		Drained:         w.Drained,
		Tunnel:          w.Tunnel,
		Clients:         convert(clients, intern),
		ProxyHeader:     decodeProxyHeader(w),
		Switching:       w.Switching,
		CheckLocal:      w.CheckLocal,
		Audit:           w.Audit,
		NoDirect:        w.NoDirect,
		PerRequest:      w.PerRequest,
		Withdrawn:       w.Withdrawn,
		OwnPods:         w.OwnPods,
		ManualEndpoints: w.ManualEndpoints,
		Failover:        decodeFailover(w.Failover),
		Imported:        decodeImported(w.Imported),
	}
	if w.Check != nil {
		s.Check = new(d.serverCheck(w.Check))
	}
	s.Pods = d.pods(w.Pods)

	// Stored data: a record may say only by its cluster IP that it is withdrawn.
	if len(s.ClusterIPs) > 0 && s.ClusterIPs[0] == WithdrawnAddr {
		s.Withdrawn = true
	}

	// Stored data: a service behind the tunnel may name the placeholder set "isthmus-tunnel", and a drained service may have
	// its counts in drained_counts.
	if s.Tunnel {
		s.GatewaySet, s.Gateways = "", nil
	}
	if len(w.DrainedCounts) > 0 {
		s.Counts = convert(w.DrainedCounts, decodeZoneCount)
	}
	return s
}

func encodePort(p discovery.Port) *wire.Port {
	return &wire.Port{
		Name: p.Name, Protocol: uint32(p.Protocol), Port: uint32(p.Port),
		Gateway: uint32(p.Gateway), NoGateway: p.NoGateway, AppProtocol: p.AppProtocol,
	}
}

func (d *decoder) servicePort(w *wire.Port) discovery.Port {
	return discovery.Port{
		Name: intern(w.GetName()), Protocol: discovery.Protocol(clampEnum(w.GetProtocol())), Port: d.port(w.GetPort()),
		Gateway: d.port(w.GetGateway()), NoGateway: w.GetNoGateway(), AppProtocol: intern(w.GetAppProtocol()),
	}
}

func encodeZoneCount(c discovery.ZoneCount) *wire.ZoneCount {
	return &wire.ZoneCount{Zone: c.Zone, Ready: c.Ready, Total: c.Total, NotServing: c.NotServing, Unreached: c.Unreached}
}

func decodeZoneCount(w *wire.ZoneCount) discovery.ZoneCount {
	return discovery.ZoneCount{
		Zone: intern(w.GetZone()), Ready: w.GetReady(), Total: w.GetTotal(),
		NotServing: w.GetNotServing(), Unreached: w.GetUnreached(),
	}
}

func encodeEndpoint(e discovery.Endpoint) *wire.Endpoint {
	return &wire.Endpoint{Addr: e.Addr.AsSlice(), Hostname: e.Hostname, Zone: e.Zone, Ready: e.Ready, NotServing: e.NotServing}
}

func (d *decoder) endpoint(w *wire.Endpoint) discovery.Endpoint {
	return discovery.Endpoint{
		Addr: d.addr(w.GetAddr()), Hostname: w.GetHostname(), Zone: intern(w.GetZone()),
		Ready: w.GetReady(), NotServing: w.GetNotServing(),
	}
}

func encodeSubset(s discovery.Subset) *wire.Subset {
	return &wire.Subset{Name: s.Name, Ready: s.Ready, Total: s.Total, Groups: convert(s.Groups, encodePodGroup)}
}

func (d *decoder) subset(w *wire.Subset) discovery.Subset {
	return discovery.Subset{
		Name: intern(w.GetName()), Ready: w.GetReady(), Total: w.GetTotal(), Groups: convert(w.GetGroups(), d.podGroup),
	}
}

func encodePods(p *discovery.Pods) *wire.ServicePods {
	if p == nil {
		return nil
	}
	return &wire.ServicePods{
		BesideClusterIp: p.BesideClusterIP, Groups: convert(p.Groups, encodePodGroup), BackendIp: p.BackendIP.AsSlice(),
	}
}

func (d *decoder) pods(w *wire.ServicePods) *discovery.Pods {
	if w == nil {
		return nil
	}
	p := &discovery.Pods{BesideClusterIP: w.BesideClusterIp, Groups: convert(w.Groups, d.podGroup)}
	if len(w.BackendIp) > 0 {
		p.BackendIP = d.addr(w.BackendIp)
	}
	return p
}

func encodePodGroup(g discovery.PodGroup) *wire.PodGroup {
	widen := func(port uint16) uint32 { return uint32(port) }
	return &wire.PodGroup{Ports: convert(g.Ports, widen), Addrs: convert(g.Addrs, netip.Addr.AsSlice)}
}

func (d *decoder) podGroup(w *wire.PodGroup) discovery.PodGroup {
	return discovery.PodGroup{Ports: convert(w.GetPorts(), d.port), Addrs: convert(w.GetAddrs(), d.addr)}
}

func encodeServerCheck(c *discovery.ServerCheck) *wire.ServerCheck {
	if c == nil {
		return nil
	}
	return &wire.ServerCheck{Port: uint32(c.Port), Check: uint32(c.Check), Secure: c.Secure, Path: c.Path}
}

func (d *decoder) serverCheck(w *wire.ServerCheck) discovery.ServerCheck {
	return discovery.ServerCheck{
		Port: d.port(w.GetPort()), Check: discovery.Check(clampEnum(w.GetCheck())), Secure: w.GetSecure(), Path: w.GetPath(),
	}
}

func encodeFailover(f *discovery.Failover) *wire.Failover {
	if f == nil {
		return nil
	}
	return &wire.Failover{
		Priority:          f.Priority,
		DelaySeconds:      uint32(f.Delay / time.Second),
		WaitUntil:         f.WaitUntil,
		CloseAfterSeconds: uint32(f.CloseAfter / time.Second),
		MaxRequests:       f.MaxRequests,
	}
}

func decodeProxyHeader(w *wire.Service) discovery.ProxyHeader {
	switch {
	case !w.ProxyProtocol:
		return discovery.ProxyOff
	case w.ProxyNoTlvs:
		return discovery.ProxyNoTLVs
	}
	return discovery.ProxyFull
}

func decodeFailover(w *wire.Failover) *discovery.Failover {
	if w == nil {
		return nil
	}
	return &discovery.Failover{
		Priority:    w.Priority,
		Delay:       time.Duration(w.DelaySeconds) * time.Second,
		WaitUntil:   w.WaitUntil,
		CloseAfter:  time.Duration(w.CloseAfterSeconds) * time.Second,
		MaxRequests: w.MaxRequests,
	}
}

func encodeImported(m *discovery.Imported) *wire.Imported {
	if m == nil {
		return nil
	}
	return &wire.Imported{
		AffinitySeconds: m.AffinitySeconds, LocalTraffic: m.LocalTraffic, TrafficDistribution: m.TrafficDistribution,
		Labels: m.Labels, Annotations: m.Annotations,
	}
}

func decodeImported(w *wire.Imported) *discovery.Imported {
	if w == nil {
		return nil
	}
	return &discovery.Imported{
		AffinitySeconds: w.AffinitySeconds, LocalTraffic: w.LocalTraffic, TrafficDistribution: intern(w.TrafficDistribution),
		Labels: nilIfEmpty(w.Labels), Annotations: nilIfEmpty(w.Annotations),
	}
}
