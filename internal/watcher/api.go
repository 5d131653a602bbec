package watcher

import (
	"net"
	"os"
	"strings"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/export"
	"github.com/isthmus-dns/isthmus/internal/status"
	"github.com/isthmus-dns/isthmus/internal/status/api"
)

// newAPI returns the watcher's HTTP server, which serves status and metrics. All other parts must exist.
func (w *Watcher) newAPI() *status.Server {
	var hostNames []string
	if name, err := os.Hostname(); err == nil {
		hostNames = append(hostNames, strings.ToLower(name))
	}
	if host, _, err := net.SplitHostPort(w.config.Gossip.Advertise); err == nil {
		hostNames = append(hostNames, strings.ToLower(host))
	}

	about := api.About{
		Version:    w.options.Version,
		Clusterset: w.config.Clusterset,
		Cluster:    w.config.Cluster,
		Watcher:    w.member,
		Started:    time.Now().UTC(),
		Names:      hostNames,
		Zone:       export.DefaultZone,
	}
	if k := w.config.Source.Kubernetes; k != nil && len(k.Zones) > 0 {
		about.Zone = k.Zones[0]
	}

	server := status.New(about, w.state, w.decider.Explain, w.metrics, w.log)
	if w.config.Security.RestrictWatcherReports {
		server.RestrictReports()
	}
	return server
}
