package transport

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// Config is what a Transport needs. Listen, Name and Identity must be given.
type Config struct {
	Listen   string // host:port to bind
	Name     string // our member name, "<watcher>.<cluster>"
	Identity *trust.Identity
	// Siblings are host:port of our own cluster's watchers, with or without this
	// one: usually a headless Service, which is resolved again and again. A
	// connection for one of them is handed on to it. With none, each watcher
	// needs its own address.
	Siblings []string
	Resolver gossip.Resolver // for Siblings; nil: net.DefaultResolver
	Limits   Limits          // the zero value takes DefaultLimits
	Logger   *slog.Logger
	// Registerer takes the metrics isthmus_transport_*; nil: they go nowhere.
	Registerer prometheus.Registerer
}

// Validate returns what is wrong with a configuration.
func (c *Config) Validate() error {
	if c.Identity == nil {
		return errors.New("gossip transport: wants an identity")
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

// Limits bound what peers, and all others who reach the port, can use. Members
// count for their cluster, because its certificate is good for any number of
// member names. A refused connection counts in isthmus_transport_refused_total,
// with the reason that is named here.
type Limits struct {
	Conns int // accepted connections, gRPC's included: "limit"

	// Handshakes are connections that have not yet said who they are: "half_open"
	// (limit.Conns says which one has to go). HandshakeTimeout is for TCP, TLS and
	// hello together, also for connections that we open: "timeout".
	Handshakes       int
	HandshakeTimeout time.Duration

	// Arrivals are new connections from one address, a second and at once: "rate".
	Arrivals, ArrivalBurst int

	// Packet connections of one member: the oldest is closed
	// (isthmus_transport_cut_total, "oldest"). And of one cluster: "share".
	PacketConnsPerPeer, PacketConns int

	// Streams of all and of one cluster at once: "share". New ones of a cluster, a
	// second and at once: "rate".
	Streams, StreamsPerCluster int
	StreamRate, StreamBurst    int

	// gRPC connections of another cluster, of our own one with its agents, and of
	// those from one node's network: "share".
	GRPC, OwnGRPC, OwnGRPCPerNode int

	// Connections that are handed on to siblings, in all and from one address:
	// isthmus_transport_splices_total, "limit".
	Splices, SplicesPerSource int

	// Bytes that one cluster may send in packets, a second and at once. What comes
	// faster waits: isthmus_transport_slowed_seconds_total.
	Bytes, ByteBurst int

	// Packets that wait for one peer: isthmus_transport_dropped_total,
	// "queue_full". WriteTimeout is for a batch of them to leave ("lost"), and for
	// the rest of one to follow its header ("timeout").
	Queue        int
	WriteTimeout time.Duration
	IdleTimeout  time.Duration // of a connection without a packet
}

// DefaultLimits suit a clusterset of 1,000 clusters with three watchers each.
func DefaultLimits() Limits {
	return Limits{
		Conns:            9216, // three watchers of 1,000 clusters, and OwnGRPC
		Handshakes:       2048, // when a watcher restarts, as many agents come at once; 20 MiB
		HandshakeTimeout: 5 * time.Second,

		// A handshake costs 0.3 ms: 6 % of a core. Behind a load balancer that hides
		// addresses, 5,000 agents share one, and all are in after 20 s.
		Arrivals: 200, ArrivalBurst: 1000,

		PacketConnsPerPeer: 4,  // one dialed by either side, and as many that break but don't know yet
		PacketConns:        32, // three watchers, and three that replace them

		// A watcher pushes and pulls once in 30 s, and ten times when it starts. A
		// hostile push/pull of 4,096 members costs 20 ms: 8 % of a core.
		Streams: 128, StreamsPerCluster: 16, // memberlist accepts 128
		StreamRate: 4, StreamBurst: 64,

		GRPC:    64,   // watchers of other clusters pull, a few at once
		OwnGRPC: 6000, // the agents of 5,000 nodes and the tunnels, while the other watcher is away
		// An agent has one, and two while it is replaced: a /24 of nothing but agents
		// has no more. They take some 50 MiB.
		OwnGRPCPerNode: 512,

		// With three watchers behind one address, two of three connections reach the
		// wrong one: of 3,000 peers' that is 2,000 for each watcher. They may all
		// come from one address, a load balancer's.
		Splices: 4096, SplicesPerSource: 3072,

		// With packetCost: 500 messages a second and 4,000 at once. The signature
		// checks take 5 % of a core. Three watchers send some 50 a second, and a
		// hundred for some seconds when many services lose their last endpoint.
		Bytes: 2 << 20, ByteBurst: 16 << 20,

		Queue:        128, // 1 MiB of the longest ones
		WriteTimeout: 10 * time.Second,
		IdleTimeout:  5 * time.Minute, // heartbeats every 10 s keep a live peer's open
	}
}
