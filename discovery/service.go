package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Service is one cluster's record of one service that it exports.
type Service struct {
	// The service inside the exporting cluster.

	Namespace, Name string // DNS labels, lower case
	Ports           []Port
	ClusterIPs      []netip.Addr
	Counts          []ZoneCount // empty if no endpoints are known; only 0/0 if all are terminating

	// How remote clients find it.

	GatewaySet string    // the cluster's set that serves this service; "" means DefaultGatewaySet
	Gateways   []Gateway // the service's own gateways; they win over GatewaySet
	Aliases    []string  // additional host names, in full and without the trailing dot
	Endpoints  []Endpoint

	// Optional layers: the tunnel, MCS and Istio.

	Clients  []string     // the allowed clients, each as CLUSTER[/NAMESPACE[/SERVICEACCOUNT]]; empty allows all
	Imported *Imported    // the fields for ServiceImports; nil if none is set
	Pods     *Pods        // the servers that the exporting tunnel dials; nil means the ClusterIP
	Subsets  []Subset     // from the service's DestinationRules
	Check    *ServerCheck // what the exporting tunnel sends to test a failover; nil sends nothing

	// Routing between clusters. The small fields come last to avoid padding.

	Failover       *Failover // nil means the defaults
	ExportedAt     int64     // Unix seconds; the oldest export wins conflicts (KEP-1645)
	Weight         uint32    // relative to other clusters, per ready endpoint; 0 means 1
	Kind           Kind
	ClientAffinity bool // sessionAffinity: ClientIP
	Drained        bool // as Cluster.Drained, for this service alone

	// Settings of the tunnel.

	Tunnel      bool        // remote clusters reach the service only through this cluster's tunnel
	ProxyHeader ProxyHeader // what the tunnel tells the server about the client
	Switching   bool        // the service is moving between a gateway and the tunnel, and both work
	CheckLocal  bool        // Clients also applies to the local clients that come through the tunnel
	Audit       bool        // clients that Clients does not match are logged, but not refused
	NoDirect    bool        // clients on a shared network use the tunnel too, which enforces Clients; while Switching, they prepare to
	PerRequest  bool        // on HTTP ports, the clients' tunnels route each request instead of each connection
	Withdrawn   bool        // the tunnel refuses the service, whose record is held after a mass deletion so that its name resolves

	// What the Endpoints are.

	OwnPods         bool // Pods of the service's namespace, because it is headless and has a selector
	ManualEndpoints bool // not known as Pods, so they may outlive the cluster; set only on a shared network
}

// Key returns the name under which the table has the service.
func (s *Service) Key() Key { return MakeKey(s.Namespace, s.Name) }

// Ready is the number of ready endpoints in all zones.
func (s *Service) Ready() uint32 { return s.sumCounts().Ready }

// Total is the number of endpoints in all zones, ready or not.
func (s *Service) Total() uint32 { return s.sumCounts().Total }

// Serving is the number of ready endpoints that also pass their readiness probe.
func (s *Service) Serving() uint32 {
	all := s.sumCounts()
	return all.Ready - all.NotServing
}

// Reached is the number of ready endpoints to which the service's own gateways forward.
func (s *Service) Reached() (sum uint32) {
	for _, c := range s.Counts {
		sum += c.Ready - min(c.Unreached, c.Ready)
	}
	return sum
}

func (s *Service) sumCounts() (sum ZoneCount) {
	for _, c := range s.Counts {
		sum.Ready += c.Ready
		sum.Total += c.Total
		sum.NotServing += c.NotServing
	}
	return sum
}

// Listed counts the Pods that Endpoints has. If a very large service has more, those are the Pods that a client gets in the IP family
// that has most.
func (s *Service) Listed() (byZone ZoneCount) {
	// Counts takes the larger family of each zone, so only the same sum shows whether all are listed.
	var all familyCounts
	zones := map[string]familyCounts{}
	for _, e := range s.Endpoints {
		all = all.with(e)
		zones[e.Zone] = zones[e.Zone].with(e)
	}

	for _, zone := range zones {
		byZone.Ready += zone.larger().Ready
		byZone.Total += zone.larger().Total
	}
	if byZone.Ready < s.Ready() {
		return all.larger()
	}
	return byZone
}

// familyCounts counts endpoints by IP family, so that a dual-stack Pod can count once.
type familyCounts struct{ v4, v6 ZoneCount }

func (c familyCounts) with(e Endpoint) familyCounts {
	family := &c.v4
	if e.Addr.Is6() {
		family = &c.v6
	}

	family.Total++
	if e.Ready {
		family.Ready++
	}
	return c
}

func (c familyCounts) larger() ZoneCount {
	return ZoneCount{Ready: max(c.v4.Ready, c.v6.Ready), Total: max(c.v4.Total, c.v6.Total)}
}

// ServingEndpoints returns the addresses for the service's traffic: those that are serving, or else those that are
// ready.
func (s *Service) ServingEndpoints() (addrs []netip.Addr) {
	someServing := slices.ContainsFunc(s.Endpoints, func(e Endpoint) bool { return e.Ready && !e.NotServing })
	for _, e := range s.Endpoints {
		if e.Ready && (!e.NotServing || !someServing) {
			addrs = append(addrs, e.Addr)
		}
	}
	return addrs
}

// Kind is what sort of Service a record describes.
type Kind uint8

// The kinds of services. The numbers are part of the wire format.
const (
	KindClusterIP Kind = 1 // has a ClusterIP inside its cluster
	KindHeadless  Kind = 2 // clusterIP: None; its Pods are its addresses
	KindExternal  Kind = 3 // lives outside Kubernetes (ServiceEntry)
)

// ProxyHeader is a form of the PROXY protocol, version 2.
type ProxyHeader uint8

// The values of ProxyHeader.
const (
	ProxyOff    ProxyHeader = iota
	ProxyFull               // the client's address, and its identity in TLVs
	ProxyNoTLVs             // only addresses
)

// Port is one port of a service.
type Port struct {
	Name     string // "" for an unnamed port
	Protocol Protocol
	Port     uint16 // the port at the service's own address
	// Gateway is the port at the service's gateway: a NodePort or a
	// load balancer's port. 0 means the gateway's own port, and when that
	// is 0 too, Port.
	Gateway uint16
	// NoGateway reports that the service's own gateways do not forward this port.
	NoGateway   bool
	AppProtocol string // the port's appProtocol in Kubernetes
}

// IsHTTP reports whether the port's application protocol, or else its name, says plaintext HTTP.
// Names are read as Istio does.
func (p Port) IsHTTP() bool {
	protocol, _, _ := strings.Cut(strings.ToLower(cmp.Or(p.AppProtocol, p.Name)), "-")
	httpProtocols := []string{"http", "http2", "h2c", "grpc", "kubernetes.io/h2c", "kubernetes.io/ws"}
	return p.Protocol == TCP && slices.Contains(httpProtocols, protocol)
}

// Protocol is a transport protocol of a port.
type Protocol uint8

// The protocols. The numbers are part of the wire format.
const (
	TCP  Protocol = 1
	UDP  Protocol = 2
	SCTP Protocol = 3
)

// String is the protocol's SRV label without the underscore (RFC 2782).
func (p Protocol) String() string {
	if p >= TCP && p <= SCTP {
		return [...]string{TCP: "tcp", UDP: "udp", SCTP: "sctp"}[p]
	}
	return fmt.Sprintf("protocol-%d", uint8(p))
}

// ZoneCount is how many endpoints a service has in one zone of its cluster.
// Terminating endpoints do not count.
type ZoneCount struct {
	Zone         string // "" when the endpoints name none
	Ready, Total uint32
	NotServing   uint32 // how many of the ready ones have Endpoint.NotServing
	Unreached    uint32 // how many of the ready ones get no traffic from the service's own gateways
}

// Endpoint is one address behind a service. A record has endpoints only if clients of other
// clusters can connect to them: for headless and external services, and on a shared network. At
// most MaxEndpoints of them.
type Endpoint struct {
	Addr     netip.Addr
	Hostname string // a headless endpoint's own label, "" for none
	Zone     string
	Ready    bool
	// NotServing reports that the endpoint fails its readiness probe, and is Ready only because of
	// publishNotReadyAddresses. It keeps its own DNS name, and gets the service's traffic only while
	// no endpoint is serving.
	NotServing bool
}

const (
	// MaxPriority is the highest priority number of an export.
	MaxPriority = 1000
	// MaxFailoverTime limits Failover.Delay and Failover.CloseAfter, as it does closeAfter in watcher.yaml.
	MaxFailoverTime = 24 * time.Hour
	// MaxRequestsPerEndpoint limits Failover.MaxRequests. Its product with the 2^30 endpoints that a record may claim
	// fits 47 bits.
	MaxRequestsPerEndpoint = 100_000
)

// Failover holds the settings by which the owner of a Service controls when its clients change clusters.
// The zero value has the defaults.
type Failover struct {
	// Priority ranks the clusters before locality does. Only those with the lowest number that can serve get traffic.
	Priority uint32
	// MaxRequests is how many requests each of the clients' tunnel Pods may have waiting for each ready endpoint.
	// 0 means no limit.
	MaxRequests uint32
	// Delay is how long clients wait for this cluster after its last ready endpoint has gone, or its health checks
	// have begun to fail. With a delay, tunnels leave the cluster only for these reasons, so that all clients move together.
	Delay time.Duration
	// WaitUntil is when a running Delay ends, in Unix seconds. The exporting cluster then clears it, so readers need no
	// clock.
	// So a running Delay does not end while that cluster's API server is down.
	WaitUntil int64
	// CloseAfter is how long connections stay open to a cluster that routing no longer selects. 0: no limit.
	CloseAfter time.Duration
}

// FailoverSettings returns s.Failover, or the defaults if that is nil.
func (s *Service) FailoverSettings() Failover {
	if s.Failover == nil {
		return Failover{}
	}
	return *s.Failover
}

// IsAwaited reports whether the export has no ready endpoint, and its clients wait for one instead of failing over.
func (s *Service) IsAwaited() bool { return s.Failover != nil && s.Failover.WaitUntil != 0 }

// HoldsClients reports whether the export's failover delay keeps its clients from other clusters at present.
func (s *Service) HoldsClients() bool {
	if s.IsAwaited() {
		return true
	}
	return s.FailoverSettings().Delay > 0 && s.Serving() > 0
}

func (f Failover) validate() error {
	if f.Priority > MaxPriority {
		return fmt.Errorf("priority %d is above %d", f.Priority, MaxPriority)
	}
	if f.MaxRequests > MaxRequestsPerEndpoint {
		return fmt.Errorf("limit of %d requests is above %d", f.MaxRequests, MaxRequestsPerEndpoint)
	}
	if min(f.Delay, f.CloseAfter) < 0 || max(f.Delay, f.CloseAfter) > MaxFailoverTime {
		return fmt.Errorf("failover delay %s or closeAfter %s is not between 0 and %s", f.Delay, f.CloseAfter, MaxFailoverTime)
	}
	return nil
}
