package discovery

import (
	"fmt"
	"time"
)

const (
	// MaxPriority is the highest priority number of an export.
	MaxPriority = 1000
	// MaxFailoverTime limits Failover.Delay and Failover.CloseAfter, as it does closeAfter in watcher.yaml.
	MaxFailoverTime = 24 * time.Hour
	// MaxRequestsPerEndpoint limits Failover.MaxRequests. Its product with the 2^30 endpoints that a record may claim
	// fits 47 bits.
	MaxRequestsPerEndpoint = 100_000
)

// Failover holds the settings by which the owner of a Service controls when its clients change clusters.
// The zero value has the defaults.
type Failover struct {
	// Priority ranks the clusters before locality does. Only those with the lowest number that can serve get traffic.
	Priority uint32
	// MaxRequests is how many requests each of the clients' tunnel Pods may have waiting for each ready endpoint.
	// 0 means no limit.
	MaxRequests uint32
	// Delay is how long clients wait for this cluster after its last ready endpoint has gone, or its health checks
	// have begun to fail. With a delay, tunnels leave the cluster only for these reasons, so that all clients move together.
	Delay time.Duration
	// WaitUntil is when a running Delay ends, in Unix seconds. The exporting cluster then clears it, so readers need no
	// clock.
	// So a running Delay does not end while that cluster's API server is down.
	WaitUntil int64
	// CloseAfter is how long connections stay open to a cluster that routing no longer selects. 0: no limit.
	CloseAfter time.Duration
}

// FailoverSettings returns s.Failover, or the defaults if that is nil.
func (s *Service) FailoverSettings() Failover {
	if s.Failover == nil {
		return Failover{}
	}
	return *s.Failover
}

// IsAwaited reports whether the export has no ready endpoint, and its clients wait for one instead of failing over.
func (s *Service) IsAwaited() bool { return s.Failover != nil && s.Failover.WaitUntil != 0 }

// HoldsClients reports whether the export's failover delay keeps its clients from other clusters at present.
func (s *Service) HoldsClients() bool {
	if s.IsAwaited() {
		return true
	}
	return s.FailoverSettings().Delay > 0 && s.Serving() > 0
}

func (f Failover) validate() error {
	if f.Priority > MaxPriority {
		return fmt.Errorf("priority %d is above %d", f.Priority, MaxPriority)
	}
	if f.MaxRequests > MaxRequestsPerEndpoint {
		return fmt.Errorf("limit of %d requests is above %d", f.MaxRequests, MaxRequestsPerEndpoint)
	}
	if min(f.Delay, f.CloseAfter) < 0 || max(f.Delay, f.CloseAfter) > MaxFailoverTime {
		return fmt.Errorf("failover delay %s or closeAfter %s is not between 0 and %s", f.Delay, f.CloseAfter, MaxFailoverTime)
	}
	return nil
}
