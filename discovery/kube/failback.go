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
	if time.Since(since) >= failbackDelay || canServeRemotely == nil || !canServeRemotely(s.Key()) {
		w.readySince[key] = time.Time{}
		return
	}
	w.readySince[key] = since
	for i := range s.Counts {
		s.Counts[i].Ready, s.Counts[i].NotServing = 0, 0
	}
	time.AfterFunc(failbackRecheck, func() { w.queue.Add(key) })
}
