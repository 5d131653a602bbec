package tunnel

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

const (
	// handover is the least time for which a leaving Pod accepts connections, until load balancers and remote clusters avoid it.
	handover = 15 * time.Second
	// listedTimeout bounds one query. A watcher that is slower counts as absent.
	listedTimeout = 3 * time.Second
)

// maxHandoverExtension leaves the last connections a tenth of the grace period.
func maxHandoverExtension(grace time.Duration) time.Duration { return grace - grace/10 }

// listing finds out whether EndpointSlices still send clients to the Pod that the process runs in.
type listing struct {
	addrs   []netip.Addr // none outside Kubernetes
	cluster string
	table   *discovery.Table
	retired func(cluster string) bool
	query   func(context.Context, []netip.Addr) (bool, error)
}

// isListed queries a watcher. Without one, the slices of routed Services cannot change, so they are taken to list the Pod. If there
// are none, Isthmus may be being uninstalled, which must not take the whole grace period.
func (l listing) isListed() bool {
	if len(l.addrs) == 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), listedTimeout)
	defer cancel()
	if listed, err := l.query(ctx, l.addrs); err == nil {
		return listed
	}
	isFrozen := l.retired(l.cluster) // its records still have Services that were converted back
	return !isFrozen && slices.ContainsFunc(l.table.Shapes(l.cluster), isRouted)
}

func isRouted(s discovery.Shape) bool {
	return s.Service.Pods != nil && s.Service.Pods.BackendIP.IsValid()
}
