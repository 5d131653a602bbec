package watcher

import (
	"context"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/kube"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// staticServices reads the services in watcher.yaml. They become the objects that they would be in
// Kubernetes, so that all records are made in one way.
type staticServices struct {
	*kube.Source
	live    *atomic.Pointer[config.Config]
	changed discovery.Signal // of live
}

func newStaticServices(live *atomic.Pointer[config.Config], c kube.Config) (*staticServices, error) {
	l := &staticServices{live: live}
	c.Feed, c.Options.Folder = l.feed, true // like manifests, they are the administrator's
	var err error
	l.Source, err = kube.New(c)
	return l, err
}

// Set reads the services again, too.
func (l *staticServices) Set(now kube.Settings) {
	l.changed.Notify()
	l.Source.Set(now)
}

// feed implements kube.Config.Feed.
func (l *staticServices) feed(ctx context.Context, stores map[string]kube.Store, ready func()) {
	services, endpoints := stores["Service"], stores["EndpointSlice"]
	before := map[string]*corev1.Service{}
	for {
		changed := l.changed.Changed() // before the services, so that no change is missed
		now := map[string]*corev1.Service{}
		for _, s := range l.live.Load().Services {
			service, slice := s.Objects()
			now[s.Name] = service
			_ = endpoints.Update(slice) // stores refuse only objects without a name
			_ = services.Update(service)
		}
		for name, service := range before {
			if now[name] == nil {
				_ = services.Delete(service)
				_ = endpoints.Delete(service) // its slice has the same name
			}
		}
		before = now
		ready()
		if !wake.Wait(ctx, changed) {
			return
		}
	}
}
