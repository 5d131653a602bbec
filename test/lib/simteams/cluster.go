package simteams

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery/kube"
)

// cluster is a model of Kubernetes, with a controller of load balancers.
type cluster struct {
	name   string
	number int
	// hasTunnel reports that Services without a gateway use the tunnel. Otherwise remote clusters cannot reach them.
	hasTunnel bool
	// acceptsWithoutPods reports that its load balancers are proxies, which accept connections even without a backend.
	acceptsWithoutPods bool
	// sharedGateway is the Service of an ingress, or nil. As the default gateway set, it serves the exports without a gateway.
	sharedGateway *service

	nodes     []*node // by number, including those that have left
	services  map[string]*service
	allocated byte // counts the addresses of Services and Pods, which are not used again

	stores map[string]kube.Store // of its watcher
	fed    map[string]*service   // what the watcher has seen
}

// service is a Service in the namespace shop, with its Pods.
type service struct {
	isExported    bool
	kind          corev1.ServiceType
	clusterIP     netip.Addr // invalid if it is headless
	balancer      netip.Addr // invalid unless it has a load balancer with an address
	ports         []port
	failoverDelay time.Duration
	pods          []pod
	route         routeStatus // of its HTTPRoute, at a Gateway that serves only this Service
}

type routeStatus uint8

const (
	noRoute  routeStatus = iota
	pending              // the Gateway's controller has not written a status, or has cleared it
	accepted             // the Gateway forwards to the Service
	rejected             // the Gateway accepts connections, and responds with 404
)

type node struct {
	region     string
	isExcluded bool // from load balancers
	hasLeft    bool
}

type port struct {
	name         string
	number, node uint16 // node is 0 for the type ClusterIP
}

type pod struct {
	addr  netip.Addr
	node  int
	phase phase
}

type phase uint8

const (
	starting    phase = iota // it is not ready
	ready                    // it gets traffic
	terminating              // it still serves, and kube-proxy uses it if none is ready
)

const (
	// initialNodes is also the minimum, so that a cluster never loses its last node.
	initialNodes      = 2
	gatewayPort       = 80
	sharedGatewayName = "ingress"
	firstBalancerHost = 100
	firstNodePort     = 30000
	tunnelPort        = 7947
)

// regions are neighbouring data centres, over which the nodes of one cluster may be spread.
var regions = []string{"fsn1", "hel1", "nbg1"}

func newCluster(name string, number int, random *rand.Rand) *cluster {
	c := &cluster{
		name: name, number: number, hasTunnel: random.IntN(2) == 0, acceptsWithoutPods: random.IntN(2) == 0,
		services: map[string]*service{}, fed: map[string]*service{},
	}
	for range initialNodes {
		c.nodes = append(c.nodes, &node{region: oneOf(random, regions...)})
	}

	if !c.hasTunnel && random.IntN(2) == 0 {
		c.sharedGateway = &service{
			kind: corev1.ServiceTypeLoadBalancer, clusterIP: c.privateAddr(), balancer: c.freeBalancerAddr(netip.Addr{}),
			ports: []port{{name: "http", number: gatewayPort}}, pods: []pod{{addr: c.privateAddr(), phase: ready}},
		}
		c.services[sharedGatewayName] = c.sharedGateway
		c.assignNodePorts(c.sharedGateway)
	}
	return c
}

// publicAddr returns an address that remote clusters reach.
func (c *cluster) publicAddr(host int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 51, byte(100 + c.number), byte(host)})
}

// watcherAddr is that of the watcher and the tunnel.
func (c *cluster) watcherAddr() netip.Addr      { return c.publicAddr(1) }
func (c *cluster) nodeAddr(node int) netip.Addr { return c.publicAddr(10 + node) }

// gatewayAddr is that of the Gateway for a Service's route.
func (c *cluster) gatewayAddr(name string) netip.Addr {
	return c.publicAddr(2 + slices.Index(serviceNames, name))
}

func (c *cluster) isGateway(addr netip.Addr) bool {
	return slices.ContainsFunc(serviceNames, func(name string) bool { return c.gatewayAddr(name) == addr })
}

// presentNodes returns the numbers of the nodes that have not left.
func (c *cluster) presentNodes() (numbers []int) {
	for number, n := range c.nodes {
		if !n.hasLeft {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

// isNodeAddr reports whether an address is that of a node, which may have left.
func (c *cluster) isNodeAddr(addr netip.Addr) bool {
	return !addr.Less(c.nodeAddr(0)) && addr.Less(c.nodeAddr(len(c.nodes)))
}

func (c *cluster) isNode(addr netip.Addr) bool {
	return slices.ContainsFunc(c.presentNodes(), func(number int) bool { return c.nodeAddr(number) == addr })
}

func (c *cluster) hasNodeIn(region string) bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool { return !n.hasLeft && n.region == region })
}

// privateAddr returns a new address for a Service or a Pod.
func (c *cluster) privateAddr() netip.Addr {
	c.allocated++
	return netip.AddrFrom4([4]byte{10, byte(c.number), 0, c.allocated})
}

// freeBalancerAddr returns the lowest address that no Service has, as MetalLB does. So addresses soon get a new owner.
func (c *cluster) freeBalancerAddr(except netip.Addr) netip.Addr {
	addr := c.publicAddr(firstBalancerHost)
	for addr == except || c.has(func(s *service) bool { return s.balancer == addr }) {
		addr = addr.Next()
	}
	return addr
}

// isBalancerAddr reports whether an address is in the pool of the load balancers, whether or not one has it.
func (c *cluster) isBalancerAddr(addr netip.Addr) bool {
	return !addr.Less(c.publicAddr(firstBalancerHost)) && addr.Less(c.publicAddr(math.MaxUint8))
}

// assignNodePorts gives the ports of a Service the lowest free node ports, or takes them away, as its type demands.
func (c *cluster) assignNodePorts(s *service) {
	for i := range s.ports {
		p := &s.ports[i]
		switch {
		case s.kind == corev1.ServiceTypeClusterIP:
			p.node = 0
		case p.node == 0:
			free := uint16(firstNodePort)
			for c.has(func(other *service) bool { return other.hasNodePort(free) }) {
				free++
			}
			p.node = free
		}
	}
}

func (c *cluster) has(isWanted func(*service) bool) bool {
	for _, s := range c.services {
		if isWanted(s) {
			return true
		}
	}
	return false
}

// serviceAt returns the name of the Service that gets the connections to an address, or "".
func (c *cluster) serviceAt(to netip.AddrPort) string {
	isNode := c.isNode(to.Addr())
	for name, s := range c.services {
		isMember := s.isHeadless() && s.hasPodAt(to.Addr())
		hasAddr := to.Addr() == s.clusterIP || to.Addr() == s.balancer || isMember
		isServicePort := hasAddr && s.hasPort(to.Port())
		isNodePort := isNode && s.hasNodePort(to.Port())
		isRouted := s.route == accepted && to == netip.AddrPortFrom(c.gatewayAddr(name), gatewayPort)
		if isServicePort || isNodePort || isRouted {
			return name
		}
	}
	return ""
}

func (s *service) isHeadless() bool { return !s.clusterIP.IsValid() }

func (s *service) hasPort(number uint16) bool {
	return slices.ContainsFunc(s.ports, func(p port) bool { return p.number == number })
}

func (s *service) hasNodePort(number uint16) bool {
	return slices.ContainsFunc(s.ports, func(p port) bool { return p.node == number })
}

func (s *service) hasPodAt(addr netip.Addr) bool {
	return slices.ContainsFunc(s.pods, func(p pod) bool { return p.addr == addr })
}

func (s *service) hasPodIn(wanted phase) bool {
	return slices.ContainsFunc(s.pods, func(p pod) bool { return p.phase == wanted })
}

// ordinaryNameResolves is the rule of the cluster DNS.
func (s *service) ordinaryNameResolves() bool { return !s.isHeadless() || s.hasPodIn(ready) }
