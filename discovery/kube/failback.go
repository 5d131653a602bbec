package kube

import (
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
)

const (
	// failbackDelay is how long kube-proxy gets to route a ClusterIP to its first ready Pod. It writes its rules at most once a
	// second, while a record reaches DNS in milliseconds. A connection that comes in between is refused. For a new Service it
	// hangs for minutes, because conntrack keeps it untranslated.
	failbackDelay = 3 * time.Second
	// failbackRecheck is how soon the delay ends if the remote clusters lose their endpoints meanwhile.
	failbackRecheck = 200 * time.Millisecond
)

// delayFailback counts the first ready endpoints of a ClusterIP as unready for failbackDelay, while a remote cluster can serve.
func (w *controller) delayFailback(key cache.ObjectName, s *discovery.Service) {
	if s == nil || s.Ready() == 0 || s.Kind != discovery.KindClusterIP || w.options.Folder {
		delete(w.readySince, key)
		return
	}
	since, known := w.readySince[key]
	if !known && isClosed(w.synced) {
		since = time.Now()
	}
	canServeRemotely := w.source.cfg.CanServeRemotely
	published := w.published(s.Key())
	isAwaited := published != nil && published.IsAwaited() // so no client has left
	if time.Since(since) >= failbackDelay || isAwaited || canServeRemotely == nil || !canServeRemotely(s.Key()) {
		w.readySince[key] = time.Time{}
		return
	}
	w.readySince[key] = since
	for i := range s.Counts {
		s.Counts[i].Ready, s.Counts[i].NotServing = 0, 0
	}
	w.queue.AddAfter(serviceItem(key), failbackRecheck)
}

// delayFailover makes clients wait for a service that has lost its last serving endpoint, if its owner has set a delay. The published
// record has the end of the delay, so a new leader does not start it again.
func (w *controller) delayFailover(key cache.ObjectName, s *discovery.Service) {
	if s == nil || s.FailoverSettings().Delay == 0 || s.Serving() > 0 {
		return
	}
	published := w.published(s.Key())
	if published == nil || published.Serving() == 0 && !published.IsAwaited() {
		return
	}
	until := time.Now().Add(s.Failover.Delay + time.Second).Unix() // rounded up
	if published.IsAwaited() {
		until = min(until, published.Failover.WaitUntil)
	}
	if left := time.Until(time.Unix(until, 0)); left > 0 {
		s.Failover.WaitUntil = until
		w.queue.AddAfter(serviceItem(key), left)
	}
}
