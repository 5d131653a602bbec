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

// initHosts makes the watcher's own decision for published hosts, which `status` shows. Name servers make theirs. What its
// checks see is published for the name servers of the other clusters.
func (w *Watcher) initHosts() error {
	w.hosts = steer.New(steer.Config{
		Table: w.table, Viewer: w.replica.View, IsStale: func() bool { return false }, Logger: w.log,
		Report: func(r sighting.Report) { w.publisher.Update(discovery.Update{Sightings: r}) },
	})
	w.view.change(func(v *discovery.Viewer) { v.Publish = w.publishSettings(nil) })
	return nil
}

func (w *Watcher) publishSettings(missing []string) string {
	c := w.live.Load()
	if !c.Publish.IsOn() {
		return ""
	}
	s := publish.Settings{
		Config: c.Publish, Health: publish.Health(c.Health), AllowLoopback: w.options.AllowLoopback,
		Missing: missing, Silent: silentClusters(*w.table.Records(), c.Cluster, w.replica.Heard),
		Observers: freshObservers(*w.table.Sightings(), c, w.replica),
	}
	return s.Encode()
}

// heartbeats is what a replica knows about the liveness of remote clusters.
type heartbeats interface {
	Heard(cluster string) (time.Time, bool)
	Behind() map[string]string
	IsLeaderless(cluster string) bool
}

// freshObservers returns the remote clusters whose last sightings still hold, because a change would have arrived.
func freshObservers(reports sighting.Reports, local *config.Config, of heartbeats) (fresh []string) {
	isPrivate := len(local.Via) > 0 // its relays pass on that a cluster is alive, but not whether that still has a leader
	if len(reports) == 0 || isPrivate {
		return nil
	}

	behind := of.Behind()
	for _, cluster := range slices.Sorted(maps.Keys(reports)) {
		at, wasHeard := of.Heard(cluster)
		isRecent := wasHeard && time.Since(at) < sighting.FreshFor-readEvery
		isCurrent := isRecent && behind[cluster] == "" && !of.IsLeaderless(cluster)
		if isCurrent && cluster != local.Cluster {
			fresh = append(fresh, cluster)
		}
	}
	return fresh
}

// beginTerm takes over what the last leader has published and this watcher may not know.
func (w *Watcher) beginTerm() {
	w.source.Inherit()
	w.hosts.Inherit((*w.table.Sightings())[w.config.Cluster])
}

// silentClusters returns the remote clusters without a recent heartbeat. One that was never heard comes from the archive.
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

// followHosts keeps the settings of the name servers current until ctx ends. It starts the checks when a zone is first listed.
func (w *Watcher) followHosts(ctx context.Context) error {
	var steering sync.WaitGroup
	defer steering.Wait()
	startChecks := sync.OnceFunc(func() { steering.Go(func() { _ = w.hosts.Run(ctx) }) }) // it ends with ctx
	started, ticks := time.Now(), time.Tick(readEvery)
	var missing []string
	for {
		// The table counts as complete 30 s after the first remote cluster has answered, but a missing one may still have hosts.
		if waiting := w.replica.Waiting(); len(waiting) > 0 {
			missing = slices.Clone(waiting)
		}
		missing = slices.DeleteFunc(missing, func(cluster string) bool {
			return discovery.FindCluster(*w.table.Records(), cluster) != nil || w.replica.Retired(cluster) || time.Since(started) > w.config.Forget
		})
		if text := w.publishSettings(missing); text != w.replica.View().Publish {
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
