package tunnel

import (
	"context"
	"log/slog"
	"time"

	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Only the leading watcher updates the Pods in the local cluster's records. A tunnel that it no longer reaches would keep dialing Pods
// that a rollout has replaced, so the gate then leaves the choice to kube-proxy.

const (
	// outdatedAfter exceeds the longest gap of a healthy leader: its heartbeats are 10 s apart, and reach the tunnel within 5 s.
	outdatedAfter = 20 * time.Second
)

// stream is the tunnel's subscription to a watcher. A replica.Subscriber is one.
type stream interface {
	Stale() bool
	Heard(cluster string) (time.Time, bool)
	Retired(cluster string) bool
}

// freshness knows whether the local cluster's records are current.
type freshness struct {
	stream  stream
	cluster string
	started time.Time
	log     *slog.Logger
}

// age returns the time since the last heartbeat of the local leader, or else since the process started.
func (f *freshness) age() time.Duration {
	if at, isHeard := f.stream.Heard(f.cluster); isHeard {
		return time.Since(at)
	}
	return time.Since(f.started)
}

// isOutdated reports whether the records may lack changes. A false alarm costs little, so it does not wait for a watcher to return.
func (f *freshness) isOutdated() bool {
	return f.stream.Stale() || f.age() >= outdatedAfter || f.stream.Retired(f.cluster)
}

// logChanges logs when updates have stopped for longer than a watcher's restart takes, and when they resume, until ctx ends.
func (f *freshness) logChanges(ctx context.Context) error {
	wasOld := false
	for tick := time.Tick(time.Second); wake.Wait(ctx, tick); {
		isOld := f.age() >= outdatedAfter
		switch {
		case isOld && !wasOld:
			f.log.Warn("no update from the leading watcher: preferring ClusterIPs to the listed Pods. " +
				"Subsets find no new Pods, and client rules deny Pods that cannot be identified")
		case wasOld && !isOld:
			f.log.Info("updates from the leading watcher resumed")
		}
		wasOld = isOld
	}
	return nil
}
