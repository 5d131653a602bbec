package transport

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/pkg/dial"
)

// Config configures the Transport of a watcher. Name and Identity are required.
type Config struct {
	Listen   string // host:port to bind, as for net.Listen; "" is an arbitrary port on all addresses
	Name     string // our member name, "<watcher>.<cluster>"
	Identity *trust.Identity

	// Siblings are the host:port of the local cluster's watchers, usually a headless Service, and are resolved
	// periodically. A connection that is meant for a sibling is forwarded to it. Without siblings, each watcher needs its
	// own address.
	Siblings []string
	Resolver gossip.Resolver // resolves Siblings; nil: the system's resolver

	// Addresses has alternative addresses of members. If it is nil, only a member's advertised address is dialed.
	Addresses *dial.Book

	// Limits is replaced by DefaultLimits only if all its fields are zero. To change one, start from DefaultLimits.
	Limits Limits

	Logger *slog.Logger
	// Registerer registers the isthmus_transport_* metrics. It may be nil.
	Registerer prometheus.Registerer
}

// Validate checks the identity, the member name and the siblings. An invalid Listen shows only when the port is bound.
func (c *Config) Validate() error {
	if c.Identity == nil {
		return errors.New("gossip transport: Identity is required")
	}
	_, cluster, err := gossip.SplitName(c.Name)
	if err != nil {
		return err
	}

	id := c.Identity.ID()
	if id.Role != trust.Watcher {
		return fmt.Errorf("gossip transport: certificate is %s, want a watcher's", id)
	}
	if id.Cluster != cluster {
		return fmt.Errorf("gossip transport: member name %s says cluster %s, certificate names cluster %s", c.Name, cluster, id.Cluster)
	}

	for _, target := range c.Siblings {
		if _, _, err := gossip.SplitHostPort(target); err != nil {
			return fmt.Errorf("gossip transport: sibling %.64q: %w", target, err)
		}
	}
	return nil
}

// Limits bound the resources that peers and unauthenticated clients can use. Most apply per cluster, because one
// certificate is valid for any number of member names.
//
// A connection beyond a limit is refused, and counted in isthmus_transport_refused_total. The words in quotes are the
// values of its label "reason", unless a comment names another metric.
type Limits struct {
	// Conns bounds all accepted connections, including gRPC ("limit").
	Conns int

	// Handshakes bounds the connections that are not authenticated yet. A further one evicts an older one ("half_open").
	// HandshakeTimeout covers TCP, TLS and the hello message, also for outbound connections ("timeout").
	Handshakes       int
	HandshakeTimeout time.Duration

	// Arrivals and ArrivalBurst are the rate per second and the burst of new connections from one address ("rate").
	Arrivals, ArrivalBurst int

	// PacketConnsPerPeer bounds one member's packet connections, by closing the oldest ("oldest" in
	// isthmus_transport_cut_total). PacketConns bounds those of one cluster ("share").
	PacketConnsPerPeer, PacketConns int

	// Streams and StreamsPerCluster bound concurrent streams ("share"). StreamRate and StreamBurst are the rate per second
	// and the burst of a cluster's new streams ("rate").
	Streams, StreamsPerCluster int
	StreamRate, StreamBurst    int

	// GRPC bounds the gRPC connections from each remote cluster, OwnGRPC those from the local cluster, and OwnGRPCPerNode
	// those from each local node ("share"). A node is recognized by the usual size of a Pod CIDR, so all addresses of a /24,
	// or of a /80 for IPv6, count as one node.
	GRPC, OwnGRPC, OwnGRPCPerNode int

	// Splices and SplicesPerSource bound the connections that are forwarded to siblings, in total and per source address
	// ("limit" in isthmus_transport_splices_total).
	Splices, SplicesPerSource int

	// Bytes and ByteBurst are the rate per second and the burst of a cluster's packet bytes. Excess is throttled, and
	// counted in isthmus_transport_slowed_seconds_total.
	Bytes, ByteBurst int

	// Queue bounds the packets that wait to be sent to one peer ("queue_full" in isthmus_transport_dropped_total).
	Queue int

	// WriteTimeout bounds the write of a batch of packets ("lost" in isthmus_transport_dropped_total), and the wait for
	// the rest of a packet after its header ("timeout"). The detection of duplicate member names also takes it as the
	// time for which packets of a stopped process may still arrive.
	WriteTimeout time.Duration

	// IdleTimeout is how long a connection stays open without a packet in either direction.
	IdleTimeout time.Duration
}

// DefaultLimits suit a clusterset of 1,000 clusters with three watchers each. Most gRPC clients are agents, which serve
// DNS on each node of the local cluster.
func DefaultLimits() Limits {
	return Limits{
		Conns:            9216, // 3,000 remote watchers plus OwnGRPC make 9,000, rounded up
		Handshakes:       2048, // about this many agents reconnect at once when a watcher restarts; they take 20 MiB
		HandshakeTimeout: 5 * time.Second,

		// A client without a certificate costs about 1 ms with P-384, so at this rate it takes a fifth of a core. Behind a load
		// balancer that hides client addresses, 5,000 agents share one address, and all have connected after 20 s.
		Arrivals: 200, ArrivalBurst: 1000,

		PacketConnsPerPeer: 4,  // one dialed by each side, and as many that are broken but not yet closed
		PacketConns:        32, // 4 each for three watchers and three that replace them make 24, rounded up

		// A stream carries a push/pull, memberlist's exchange of member lists. A watcher starts one in 30 s, and ten at
		// startup. A hostile push/pull of 4,096 members costs 20 ms, which at this rate is 8 % of a core.
		Streams: 128, StreamsPerCluster: 16, // memberlist accepts 128
		StreamRate: 4, StreamBurst: 64,

		GRPC:    64,   // remote watchers pull records, a few at once
		OwnGRPC: 6000, // the agents of 5,000 nodes and the tunnel Pods, while the other local watcher is down

		// A /24 counts as one node, but may have up to 256 agents. Each has one connection, and two while it is
		// replaced. 512 connections take about 50 MiB.
		OwnGRPCPerNode: 512,

		// With three watchers behind one address, two of three connections reach the wrong watcher. With 3,000 peers,
		// each watcher forwards 2,000 connections. They may all come from a load balancer's address.
		Splices: 4096, SplicesPerSource: 3072,

		// Each packet is also charged packetCost, 4 KiB, so this allows about 500 messages a second, and 4,000 in a burst. Their
		// signature checks take about half of a core with P-384. Three watchers send about 50 a second, and 100 for a few seconds
		// when many services lose their last endpoint.
		Bytes: 2 << 20, ByteBurst: 16 << 20,

		Queue:        128, // 1 MiB if all packets have the maximum size
		WriteTimeout: 10 * time.Second,
		IdleTimeout:  5 * time.Minute, // heartbeats every 10 s keep a live peer's connection open
	}
}
