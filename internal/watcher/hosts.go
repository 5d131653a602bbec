package watcher

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/model/sighting"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/publish"
	"github.com/isthmus-dns/isthmus/internal/publish/steer"
)

// A published host is a public name, such as that of an Ingress, which Isthmus's name servers resolve to healthy clusters.
// The watcher gives the local name servers their settings. It also checks the ingresses, and publishes the results, its
// sightings, for the name servers of remote clusters.

// initHosts creates the checks, and the watcher's own decision for `isthmus status`. Name servers decide for themselves.
func (w *Watcher) initHosts() error {
	w.hosts = steer.New(steer.Config{
		Table:   w.table,
		Viewer:  w.replica.View,
		IsStale: func() bool { return false }, // only an agent's table goes stale, when it loses its watcher
		Logger:  w.log,
		Report:  func(r sighting.Report) { w.publisher.Update(discovery.Update{Sightings: r}) },
	})
	w.view.change(func(v *discovery.Viewer) { v.Publish = w.nameServerSettings(nil) })
	return nil
}

// followHosts keeps the settings of the name servers current until ctx ends. It starts the checks when a zone is first listed.
func (w *Watcher) followHosts(ctx context.Context) error {
	var steering sync.WaitGroup
	defer steering.Wait()
	startChecks := sync.OnceFunc(func() { steering.Go(func() { _ = w.hosts.Run(ctx) }) }) // it ends with ctx

	started := time.Now()
	ticks := time.Tick(readEvery) // as often as watcher.yaml is read
	var missing []string
	for {
		missing = w.updateMissing(missing, started)
		if text := w.nameServerSettings(missing); text != w.replica.View().Publish {
			w.view.change(func(v *discovery.Viewer) { v.Publish = text })
		}
		if w.live.Load().Publish.IsOn() {
			startChecks()
		}

		if !wake.Wait(ctx, ticks) {
			return nil
		}
	}
}

// updateMissing returns the clusters that were known before the watcher started, and whose records have yet to arrive.
func (w *Watcher) updateMissing(missing []string, started time.Time) []string {
	// The table counts as complete 30 s after the first remote cluster has answered. Keep the last list beyond that,
	// because a missing cluster may still have hosts.
	if waiting := w.replica.Waiting(); len(waiting) > 0 {
		missing = slices.Clone(waiting)
	}

	return slices.DeleteFunc(missing, func(cluster string) bool {
		hasArrived := discovery.FindCluster(*w.table.Records(), cluster) != nil
		return hasArrived || w.replica.Retired(cluster) || time.Since(started) > w.config.Forget
	})
}

// nameServerSettings returns the encoded settings of the name servers, or "" if publishing is off. missing is the
// result of updateMissing.
func (w *Watcher) nameServerSettings(missing []string) string {
	c := w.live.Load()
	if !c.Publish.IsOn() {
		return ""
	}

	s := publish.Settings{
		Config:        c.Publish,
		Health:        publish.Health(c.Health),
		AllowLoopback: w.options.AllowLoopback,
		Missing:       missing,
		Silent:        silentClusters(*w.table.Records(), c.Cluster, w.replica.Heard),
		Observers:     freshObservers(*w.table.Sightings(), c, w.replica),
	}
	return s.Encode()
}

// silentClusters returns the remote clusters without a recent heartbeat. That includes those without any, whose records
// were restored from the archived table.
func silentClusters(all []*discovery.Cluster, local string, heard func(string) (time.Time, bool)) (silent []string) {
	for _, c := range all {
		at, wasHeard := heard(c.Name)
		isRecent := wasHeard && time.Since(at) < locality.SilentAfter
		if c.Name != local && !isRecent {
			silent = append(silent, c.Name)
		}
	}
	return silent
}

// heartbeats is what a replica knows about the liveness of remote clusters.
type heartbeats interface {
	Heard(cluster string) (time.Time, bool)
	Behind() map[string]string // the clusters whose latest records cannot be pulled, each with the reason
	IsLeaderless(cluster string) bool
}

// freshObservers returns the remote clusters whose last sightings still hold, because a change would have arrived.
func freshObservers(reports sighting.Reports, local *config.Config, liveness heartbeats) (fresh []string) {
	// A private cluster learns from its relays that a remote cluster is alive, but not whether it still has a leader.
	isPrivate := len(local.Via) > 0
	if len(reports) == 0 || isPrivate {
		return nil
	}

	behind := liveness.Behind()
	for _, cluster := range slices.Sorted(maps.Keys(reports)) {
		at, wasHeard := liveness.Heard(cluster)
		isRecent := wasHeard && time.Since(at) < sighting.FreshFor-readEvery // still fresh at the next pass of followHosts
		isCurrent := isRecent && behind[cluster] == "" && !liveness.IsLeaderless(cluster)
		if isCurrent && cluster != local.Cluster {
			fresh = append(fresh, cluster)
		}
	}
	return fresh
}
