package transport

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

// Config configures a Transport. Listen, Name and Identity are required.
type Config struct {
	Listen   string // host:port to bind
	Name     string // our member name, "<watcher>.<cluster>"
	Identity *trust.Identity
	// Siblings are the host:port of the local cluster's watchers, usually a headless Service, and are resolved
	// periodically. A connection for one of them is forwarded to it. Without siblings, each watcher needs its own
	// address.
	Siblings []string
	Resolver gossip.Resolver // for Siblings; nil: the system's
	// Addresses has the further addresses of members. If it is nil, only the advertised one is dialed.
	Addresses *dial.Book
	Limits    Limits // the zero value takes DefaultLimits
	Logger    *slog.Logger
	// Registerer registers the isthmus_transport_* metrics. It may be nil.
	Registerer prometheus.Registerer
}

// Validate checks the configuration.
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
// certificate is valid for any number of member names. Quoted words are the reasons in isthmus_transport_refused_total.
type Limits struct {
	Conns int // accepted connections, gRPC's included: "limit"

	// Handshakes bounds unauthenticated connections: "half_open" (see limit.Conns for eviction). HandshakeTimeout
	// covers TCP, TLS and the hello, also of outbound connections: "timeout".
	Handshakes       int
	HandshakeTimeout time.Duration

	// Rate per second and burst of new connections from one address: "rate".
	Arrivals, ArrivalBurst int

	// Packet connections of one member: the oldest is closed
	// (isthmus_transport_cut_total, "oldest"). And of one cluster: "share".
	PacketConnsPerPeer, PacketConns int

	// Concurrent streams in total and per cluster: "share". Rate per second and burst of a cluster's new streams:
	// "rate".
	Streams, StreamsPerCluster int
	StreamRate, StreamBurst    int

	// gRPC connections per remote cluster, from the local cluster, and per local node: "share".
	GRPC, OwnGRPC, OwnGRPCPerNode int

	// Connections forwarded to siblings, in total and per source address: isthmus_transport_splices_total, "limit".
	Splices, SplicesPerSource int

	// Rate per second and burst of a cluster's packet bytes. Excess is throttled:
	// isthmus_transport_slowed_seconds_total.
	Bytes, ByteBurst int

	// Packets that wait for one peer: isthmus_transport_dropped_total,
	// "queue_full". WriteTimeout is for a batch of them to leave ("lost"), and for
	// the rest of one to follow its header ("timeout"). A process that still sends that long after another one has
	// appeared under its name is a duplicate, and one that gets no packet for that long sends a hello.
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

		PacketConnsPerPeer: 4,  // one dialed by each side, and as many that are broken but not yet closed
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
