package discovery

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/internal/model/access"
)

// Kind is what sort of Service a record describes.
type Kind uint8

// The kinds; the numbers are those of the wire.
const (
	KindClusterIP Kind = 1 // has a virtual IP inside its cluster
	KindHeadless  Kind = 2 // clusterIP: None; its Pods are its addresses
	KindExternal  Kind = 3 // lives outside Kubernetes (ServiceEntry)
)

// Protocol is a transport protocol of a port.
type Protocol uint8

// The protocols; the numbers are those of the wire.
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
	AppProtocol string // as the Service has it
}

// IsHTTP reports whether the port's application protocol, or else its name, says plaintext HTTP. Names are read as Istio does.
func (p Port) IsHTTP() bool {
	protocol, _, _ := strings.Cut(strings.ToLower(cmp.Or(p.AppProtocol, p.Name)), "-")
	return p.Protocol == TCP && slices.Contains([]string{"http", "http2", "h2c", "grpc", "kubernetes.io/h2c", "kubernetes.io/ws"}, protocol)
}

// ZoneCount is how many endpoints a service has in one zone of its cluster.
// Terminating endpoints do not count.
type ZoneCount struct {
	Zone         string // "" when the endpoints name none
	Ready, Total uint32
	NotServing   uint32 // of those that are ready: see Endpoint
}

// Endpoint is one address behind a service. A record has endpoints only if clients of other
// clusters can connect to them: for headless and external services, and on a shared network. At
// most MaxEndpoints of them.
type Endpoint struct {
	Addr     netip.Addr
	Hostname string // a headless endpoint's own label, "" for none
	Zone     string
	Ready    bool
	// NotServing reports that it fails its readiness probe, and is Ready only because of publishNotReadyAddresses. It keeps
	// its own name, and gets the service's traffic only while no endpoint is serving.
	NotServing bool
}

// EndpointCheck says how an endpoint is checked that no kubelet checks: a machine
// outside Kubernetes, behind a Service without a selector. Only the local cluster knows
// it. Others see how many endpoints are ready.
type EndpointCheck struct {
	Endpoint netip.AddrPort
	Check    Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure   bool   // HTTP inside TLS
	Path     string // the HTTP request path with its query; "" means "/"
}

// ServerCheck is the health check of a TCP port that `isthmus failover check` asks for. Only the exporting cluster uses it.
type ServerCheck struct {
	Port   uint16 // of the service
	Check  Check  // CheckTCP, CheckTLS or CheckHTTP
	Secure bool   // HTTP inside TLS
	Path   string // as in EndpointCheck
}

// maxCheckPath is the longest path of a ServerCheck.
const maxCheckPath = 1024

func (c *ServerCheck) validate() error {
	if c == nil {
		return nil
	}
	if c.Check < CheckTCP || c.Check > CheckHTTP || len(c.Path) > maxCheckPath {
		return fmt.Errorf("health check of port %d has an unknown type, or a path of more than %d bytes", c.Port, maxCheckPath)
	}
	return nil
}

// Service is one cluster's record of one service.
type Service struct {
	Namespace, Name string // DNS labels, lower case
	Ports           []Port
	ClusterIPs      []netip.Addr
	Counts          []ZoneCount // none: no endpoints are known; only 0/0: all are terminating
	GatewaySet      string      // the cluster's set that serves this service; "" = "default"
	Gateways        []Gateway   // the service's own gateways; they win over GatewaySet
	Aliases         []string    // full host names without the trailing dot
	Endpoints       []Endpoint
	Clients         []string     // who may use it, each as CLUSTER[/NAMESPACE[/SERVICEACCOUNT]]; none: all
	Imported        *Imported    // nil if there is nothing of it
	Pods            *Pods        // what its own tunnel dials; nil: the ClusterIP
	Subsets         []Subset     // by its DestinationRules
	Check           *ServerCheck // what its own tunnel sends to test a failover; nil: nothing
	Failover        *Failover    // nil: the defaults
	ExportedAt      int64        // Unix seconds; the oldest export wins conflicts (KEP-1645)
	Weight          uint32       // relative to other clusters, per ready endpoint; 0 means 1
	Kind            Kind         // small fields come last to avoid padding
	ClientAffinity  bool         // sessionAffinity: ClientIP
	Drained         bool         // as Cluster.Drained, for this service alone
	Tunnel          bool         // other clusters reach it through the cluster's tunnel, and in no other way
	ProxyProtocol   bool         // the tunnel tells its server the client's address by the PROXY protocol, version 2
	ProxyNoTLVs     bool         // that header has only addresses
	Switching       bool         // it is moving between a gateway and the tunnel, and both work
	CheckLocal      bool         // Clients also applies to the local clients that come through the tunnel
	Audit           bool         // clients that Clients does not match are logged, but not refused
	PerRequest      bool         // clients' tunnels route each request to its HTTP ports
	OwnPods         bool         // it is headless with a selector, so its Endpoints are Pods of its namespace
	ManualEndpoints bool         // its Endpoints are not known as Pods, so they may outlive the cluster. Set only on a shared network
}

// Pods are the serving endpoints of a Service whose ClusterIP may route to the tunnel, because it imports, or whose servers must be told
// apart, because it is routed per request. An external service has them if a port has another number at its endpoints. Only the
// exporting cluster dials them.
type Pods struct {
	Groups []PodGroup
	// BesideClusterIP reports that the Service does not import, so its ClusterIP still serves if the list is outdated.
	BesideClusterIP bool
	// BackendIP does so for a routed Service: it is the ClusterIP of its backend. It may be invalid.
	BackendIP netip.Addr
}

// PodGroup has Pods with the same port numbers. During a rollout, a named port can have several.
type PodGroup struct {
	Ports []uint16 // for each of Service.Ports; 0 if they lack it
	Addrs []netip.Addr
}

// At returns the addresses for the service's port with that index.
func (p *Pods) At(port int) (all []netip.AddrPort) {
	for _, g := range p.Groups {
		if port < len(g.Ports) && g.Ports[port] != 0 {
			for _, a := range g.Addrs {
				all = append(all, netip.AddrPortFrom(a, g.Ports[port]))
			}
		}
	}
	return all
}

// Policy returns who may connect to this export of the given cluster.
func (s *Service) Policy(cluster string) access.Policy {
	return access.Policy{Cluster: cluster, Rules: s.Clients, CheckLocal: s.CheckLocal, Audit: s.Audit}
}

// Key is the service's key.
func (s *Service) Key() Key { return MakeKey(s.Namespace, s.Name) }

// gatewaySetName is the name of the gateway set that serves the service unless it has
// gateways of its own.
func (s *Service) gatewaySetName() string { return cmp.Or(s.GatewaySet, DefaultGatewaySet) }

// AcceptsTunnel reports whether remote clusters may connect to it through the tunnel.
func (s *Service) AcceptsTunnel() bool { return s.Tunnel || s.Switching }

func (s *Service) allZones() (sum ZoneCount) {
	for _, c := range s.Counts {
		sum.Ready += c.Ready
		sum.Total += c.Total
		sum.NotServing += c.NotServing
	}
	return sum
}

// Ready is the number of ready endpoints in all zones.
func (s *Service) Ready() uint32 { return s.allZones().Ready }

// Serving is the number of ready endpoints that also pass their readiness probe.
func (s *Service) Serving() uint32 {
	all := s.allZones()
	return all.Ready - all.NotServing
}

// ServingEndpoints returns the addresses for the service's traffic: those that are serving, or else those that are ready.
func (s *Service) ServingEndpoints() (addrs []netip.Addr) {
	someServing := slices.ContainsFunc(s.Endpoints, func(e Endpoint) bool { return e.Ready && !e.NotServing })
	for _, e := range s.Endpoints {
		if e.Ready && (!e.NotServing || !someServing) {
			addrs = append(addrs, e.Addr)
		}
	}
	return addrs
}

// Total is the number of endpoints in all zones, ready or not.
func (s *Service) Total() uint32 { return s.allZones().Total }

const (
	// MaxImported limits the exported labels and annotations of a service, in bytes.
	MaxImported = 4 << 10
	// maxAffinity is Kubernetes' limit for the timeout of session affinity: a day.
	maxAffinity = 86_400
)

// Imported is what ServiceImports repeat and nothing else uses.
type Imported struct {
	AffinitySeconds     uint32 // timeout of session affinity; 0 means Kubernetes' default
	LocalTraffic        bool   // internalTrafficPolicy: Local
	TrafficDistribution string
	// Labels and Annotations are those that the ServiceExport exports.
	Labels, Annotations map[string]string
}

// Validate says why it breaks the model's bounds. An API server would refuse a ServiceImport
// with a wrong label.
func (m *Imported) Validate() error {
	if m == nil {
		return nil
	}
	if m.AffinitySeconds > maxAffinity {
		return fmt.Errorf("session affinity of %d s, at most %d are allowed", m.AffinitySeconds, maxAffinity)
	}
	size := 0
	for _, list := range []map[string]string{m.Labels, m.Annotations} {
		for key, value := range list {
			size += len(key) + len(value)
			if err := ValidQualifiedName(key); err != nil {
				return fmt.Errorf("exported label or annotation %.80q %w", key, err)
			}
		}
	}
	if size > MaxImported {
		return fmt.Errorf("exported labels and annotations take %d bytes, at most %d are allowed", size, MaxImported)
	}
	for key, value := range m.Labels {
		if err := validOptional(value, ValidLabelValue, "exported label "+key+":"); err != nil {
			return err
		}
	}
	return validOptional(m.TrafficDistribution, ValidLabelValue, "traffic distribution")
}
