// Package exchange replicates the parts of all clusters between watchers. The store decides what is accepted. The
// package knows neither agents nor the publisher.
//
// The pool is the set of watchers that gossip with each other. Its members are named "<watcher>.<cluster>", and siblings
// are those of one cluster.
//
// # Lost messages
//
// Announcements are not acknowledged. A watcher that misses one keeps serving the previous version of the changed
// records, until the first of these repairs succeeds:
//
//  1. The next announcement of that cluster repeats the small changes of the last two seconds.
//  2. Within about three seconds, a peer resends the announcement. Watchers find such losses by exchanging lists of
//     recently received versions, three times a second.
//  3. Later, the watcher receives the newer head from a comparison of versions with a random peer, every 5 s,
//     or with the cluster's next heartbeat.
//
// If a newer head comes without a delta that applies, the watcher pulls the differing records over gRPC. If all attempts
// fail, the next heartbeat or comparison starts them again.
//
// # Other duties
//
// A starting watcher copies all heads from its peers. A private cluster is not in the pool. Each of its watchers keeps a
// session, one gRPC stream, with each of its relays. Watchers also spread revocations, check that others can connect to
// them, and tell clusters with the same name about each other.
package exchange

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/pull"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/pkg/limit"
)

// Config configures the exchange.
type Config struct {
	Member     string // this watcher's name in the pool
	Store      *store.Store
	Dial       rpc.Dialer // nil: TCP, and the identity's TLS
	Registerer prometheus.Registerer

	// Refused is called for refused data. The sender is "" for a pull.
	Refused func(sender, cluster string, err error)
	// Passed receives the health checks that a sibling reports with TellPassed. It may be nil.
	Passed func(targets []uint64)
	// Left receives the exports that a sibling reports with TellLeft. It may be nil.
	Left func(exports []uint64)
	// TunnelProblem returns why a cluster's tunnel fails all health checks, or "".
	// Setting it enables the checks of whether remote clusters can connect to the local one.
	TunnelProblem func(cluster string) string
	// Ready reports whether this watcher serves its agents. Nil: never.
	Ready func() bool
	// Holder returns the head of another cluster that has the local cluster's name, or nil. One that only waits for the name is
	// not reported. The function may be nil too.
	Holder func() *part.Head

	Relay bool     // accept sessions of private clusters
	Via   []string // the relays of the local cluster, if it is private
	// DialRelay connects to any watcher of a relay, and does the TLS handshake. Via requires it.
	DialRelay func(ctx context.Context, cluster string) (net.Conn, error)
}

// Failure is a problem with connections between the local cluster and a remote one.
type Failure struct {
	Cluster, Text string
	Since         time.Time
	Cause         error // nil if a remote cluster has reported the failure
}

// Exchange is one watcher's end of the replication. It is safe for concurrent use.
type Exchange struct {
	Config // x.Store, x.Relay, x.Via and the callbacks come from here
	Puller *pull.Puller

	cluster string // the local cluster's name
	network atomic.Pointer[Network]
	recent  recentVersions

	// The limits on the work that peers can cause.
	listLimiter   *limit.Rate[string] // lists of recent versions, by cluster
	ledgerLimiter *limit.Rate[string] // ledger records verified or sent, by cluster
	branchLimiter *limit.Rate[branch] // forwarded messages, by publisher and destination cluster
	outboundPulls limit.Count[string] // by member
	inboundPulls  limit.Count[string] // by cluster

	// These have their own locks, and a file each.
	sessions sessions
	relaying relayState
	private  privateState
	reach    reachState
	siblings siblingRelays

	successor atomic.Pointer[successor] // the cluster that has waited for our name, or nil

	announcements, pulls *prometheus.CounterVec

	mu           sync.Mutex // guards the fields below
	conns        map[rpc.Peer]*grpc.ClientConn
	pullFailures map[string]pullFailure // by cluster
}

// New creates an exchange that does nothing before Run.
func New(c Config) *Exchange {
	if c.Holder == nil {
		c.Holder = func() *part.Head { return nil }
	}

	x := &Exchange{
		Config:        c,
		cluster:       c.Store.Cluster(),
		listLimiter:   limit.NewRate[string](listsPerSecond, listBurst),
		ledgerLimiter: limit.NewRate[string](ledgerRecordsPerSecond, ledgerRecordBurst),
		branchLimiter: limit.NewRate[branch](branchesPerSecond, branchBurst),
		reach:         reachState{limiter: limit.NewRate[string](reachPerSecond, reachBurst)},
		siblings:      siblingRelays{replies: map[string]siblingReply{}},
		conns:         map[rpc.Peer]*grpc.ClientConn{},
		pullFailures:  map[string]pullFailure{},
	}
	x.Puller = pull.New(c.Store, x)

	metrics := promauto.With(c.Registerer)
	x.announcements = metrics.NewCounterVec(prometheus.CounterOpts{
		Name: "isthmus_replica_announcements_total",
		Help: "Announcements received from other watchers, by outcome " +
			"(applied, heartbeat, gap if a pull is needed, old, or unknown if of a later version).",
	}, []string{"outcome"})
	x.pulls = metrics.NewCounterVec(prometheus.CounterOpts{
		Name: "isthmus_replica_pulls_total",
		Help: "Pulls of a cluster's records from a peer, by result (applied, failed).",
	}, []string{"result"})

	x.relaying.init(metrics)
	x.private.init(metrics, c.Via)
	return x
}

// Run does the background work until ctx ends. It repairs losses, contacts a cluster that holds our name, keeps the sessions
// between relays and private clusters up to date, and checks that remote clusters can connect to the local one.
func (x *Exchange) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return x.Puller.Run(ctx) })
	g.Go(func() error { x.compareVersions(ctx); return nil })
	g.Go(func() error { x.gossipRecent(ctx); return nil })
	g.Go(func() error { x.awaitName(ctx); return nil })

	if x.Relay {
		g.Go(func() error { x.sendLiveness(ctx); return nil })
	}
	for _, relay := range x.Via {
		g.Go(func() error { x.keepAttached(ctx, relay); return nil })
	}
	if x.TunnelProblem != nil && !x.isPrivate() {
		g.Go(func() error { x.checkReach(ctx); return nil })
	}
	return g.Wait()
}

// isPrivate reports whether the local cluster is private.
func (x *Exchange) isPrivate() bool { return len(x.Via) > 0 }
