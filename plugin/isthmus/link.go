package isthmus

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// link is the plugin's subscription to the local watchers, the controllers that exchange services with remote clusters.
// It keeps a copy of their service table. Queries call its methods, so they must neither block nor allocate.
// Outside tests, it is a *replica.Subscriber.
type link interface {
	// Table always returns the same table. Queries fail until it is loaded.
	Table() *discovery.Table
	// View returns the clients' location, or nil until a watcher or the snapshot provides it. Queries fail until then,
	// because local Services would resolve to a gateway.
	View() *discovery.Viewer
	// Stale reports that no watcher is connected now.
	Stale() bool
	// Heard returns the time of a cluster's last heartbeat, with a monotonic reading. ok is false if there was none
	// since this process started.
	Heard(cluster string) (at time.Time, ok bool)
	// Gateways returns the health of remote gateways and the virtual IPs, or nil. The pointer is stable until they
	// change.
	Gateways() *discovery.GatewayStates
}

// linkConfig is everything that makes two links different. It is comparable:
// stanzas with equal configurations share a link.
type linkConfig struct {
	watchers      string // host:port, separated by a space
	cert, key, ca string // files; all empty when insecure
	insecure      bool   // plain text to the watchers
	clusterset    string // "" takes what the certificate names
	snapshot      string // directory for the table's copy on disk, "" for none
	node          string // the agent's name in the watcher's logs and metrics
	isPublished   bool   // the stanza is a public name server: see published.go
}

// newLink returns a link and the function that runs it until ctx ends. Errors are configuration errors, such as an
// unreadable file or a certificate of another clusterset. Tests replace it.
var newLink = subscribe

// subscribe creates a stream from the local watchers and restores the table from the snapshot.
func subscribe(cfg linkConfig, logger *slog.Logger) (link, func(context.Context) error, error) {
	identity, err := cfg.identity()
	if err != nil {
		return nil, nil, err
	}

	s, err := replica.NewSubscriber(replica.SubscriberConfig{
		Watchers:     strings.Fields(cfg.watchers),
		Identity:     identity,
		Table:        discovery.NewTable(),
		SnapshotDir:  cfg.snapshot,
		Node:         cfg.node,
		Logger:       logger,
		IsNameServer: cfg.isPublished,
	})
	if err != nil {
		return nil, nil, err
	}
	if err := s.Restore(); err != nil {
		logger.Warn("ignoring the snapshot on disk", "error", err)
	}

	run := func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		if !identity.Plaintext() {
			g.Go(func() error { return identity.Run(ctx, logger) }) // reloads the certificate when it changes
		}
		g.Go(func() error { return s.Run(ctx) })
		return g.Wait()
	}
	return s, run, nil
}

// identity loads the agent's certificate, or returns an unauthenticated identity with insecure.
func (c linkConfig) identity() (*trust.Identity, error) {
	if !c.insecure {
		return trust.Load(trust.Files{Cert: c.cert, Key: c.key, CA: c.ca}, c.clusterset)
	}
	if c.clusterset == "" {
		return nil, errors.New("clusterset is missing: set it, because insecure has no certificate to read it from")
	}
	return trust.Insecure(trust.ID{Clusterset: c.clusterset, Cluster: "unknown", Role: trust.Agent})
}
