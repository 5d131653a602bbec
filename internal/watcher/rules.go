package watcher

import (
	"fmt"
	"io"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/config"
	"github.com/isthmus-dns/isthmus/internal/routing/rulecheck"
)

// site returns what decides whether routing rules can have an effect. It knows nothing until the cluster has published its record.
func (w *Watcher) site() rulecheck.Site {
	c, records := w.live.Load(), *w.table.Records()
	local := discovery.FindCluster(records, c.Cluster)
	if local == nil {
		return rulecheck.Site{}
	}

	s := rulecheck.Site{
		Local:           local,
		Installation:    new(w.installation()),
		LacksVirtualIPs: c.Import.VirtualIPs == discovery.VirtualIPsNever,
	}

	// A watcher without seeds has a complete table at once, although the remote clusters have yet to connect.
	if w.table.Complete() && len(records) > 1 {
		s.Table = w.table
	}
	return s
}

// Site tells the source what routing objects are judged by.
func (r requestRouting) Site() rulecheck.Site { return r.site() }

// hasPercentages reports whether a distribute rule splits the answers for local clients.
func (w *Watcher) hasPercentages() bool {
	viewer := w.replica.View()
	if viewer == nil {
		return false
	}

	routing, _ := locality.DecodeRouting(viewer.Routing) // this watcher has encoded it
	return rulecheck.Splits(routing, viewer.Locality)
}

// offlineRouting is requestRouting for a watcher.yaml that is only checked.
type offlineRouting struct{ config *config.Config }

func (offlineRouting) PerRequest(discovery.Key) bool { return true } // package manifest decides that from the files
func (offlineRouting) SetRequestRules(string)        {}

// Site returns what the file says about the cluster. On Kubernetes, only the API server knows the tunnel.
func (r offlineRouting) Site() rulecheck.Site {
	site := rulecheck.Site{LacksVirtualIPs: r.config.Import.VirtualIPs == discovery.VirtualIPsNever}
	if r.config.Source.Kubernetes == nil {
		site.Installation = new(configuredInstallation(r.config))
	}
	return site
}

// warnOfIdleRules prints the settings of `routing` that will have no effect, as far as the files show that. record is the cluster's.
func warnOfIdleRules(out io.Writer, c *config.Config, record *discovery.Cluster) {
	site := offlineRouting{c}.Site()
	mayUseNodeLabels := c.Source.Kubernetes != nil && record.Locality == discovery.Locality{}
	if !mayUseNodeLabels {
		site.Local = record
	}

	for _, found := range site.Routing(c.Routing) {
		fmt.Fprintln(out, c.Problem(found.Subject.Object, "warning: %v", found))
	}
}
