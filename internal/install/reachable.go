package install

import (
	"context"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/install/values"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// staleVerdict is how long after a rollout a watcher may still report what others found before it.
const staleVerdict = 15 * time.Second

// detectPrivate makes new clusters private if the others cannot connect to them, and installs again. An installed cluster keeps
// its load balancer, whose address could not be restored after a passing outage.
func (f *fleet) detectPrivate(ctx context.Context) error {
	if known, _ := f.knownRelays(); len(f.clusters) < 2 && len(known) == 0 {
		return nil
	}
	if err := f.inParallel(f.awaitReachable)(ctx); err != nil {
		return err
	}
	known, err := f.knownRelays()
	canRelay := func(c *cluster) bool { return !c.private && !c.unreachable && c.hasTunnel() }
	found := false
	for _, c := range f.clusters {
		if c.unreachable && c.exposesByTunnel() && (!c.isRelay() || c.appointed) && (len(known) > 0 || slices.ContainsFunc(f.clusters, canRelay)) {
			f.report(c, "remote clusters can't connect to %s. To skip this detection, use --private %s", c.address, c.Name)
			c.private, found = true, true
			f.dismissRelay(c)
			if _, chosen := values.ServiceType.Lookup(c.chosen); chosen {
				values.ServiceType.Delete(c.chosen)
				values.ServiceType.Delete(c.values)
			}
		}
	}
	if !found {
		return err
	}
	return runSteps(ctx, f.assignRelays, f.exchangeAddresses, f.updateOthers, f.installAll)
}

// dismissRelay undoes the choice of a relay that has turned out to be private. assignRelays replaces it if it was the only one.
func (f *fleet) dismissRelay(relay *cluster) {
	if !relay.appointed {
		return
	}
	values.Relay.Delete(relay.values)
	values.RelayPort.Delete(relay.values)
	relay.appointed, relay.relayEntry = false, ""
	for _, c := range f.clusters {
		if c.dropRelays([]string{relay.Name}) {
			values.Via.Delete(c.values)
		}
	}
}

// awaitReachable waits until a new cluster's watcher knows whether others can connect to it. If it never does, the next steps say why.
func (f *fleet) awaitReachable(ctx context.Context, c *cluster) error {
	if c.installed || c.private || !slices.ContainsFunc(f.clusters, func(other *cluster) bool { return other != c && !other.private }) && len(c.peerNames()) == 0 {
		return nil
	}
	limit, reason := f.peersLimit()
	began := time.Now()
	return f.progress(c).Await(ctx, 2*limit, func(ctx context.Context) (string, error) {
		s, err := c.status(ctx)
		if err != nil {
			return "", err
		}
		canAsk := func(known api.Cluster) bool { return slices.Contains(known.Features, discovery.Relayed) }
		older := slices.ContainsFunc(s.Clusters, func(known api.Cluster) bool { return !canAsk(known) && (known.Name == c.Name || len(s.Clusters) == 2) })
		// Only the load balancers of clouds are slow to start.
		warming := cloudAnnotations(c.Nodes) != nil && time.Now().Before(c.warmsUpUntil)
		c.unreachable = s.Reachable != nil && !*s.Reachable
		if s.Reachable != nil && (*s.Reachable || !warming && time.Since(began) > staleVerdict) || older || time.Since(began) > limit {
			return "", nil
		}
		return "waiting for a remote cluster to connect" + reason, nil
	})
}
