package watcher

import (
	"context"

	"github.com/isthmus-dns/isthmus/discovery/probe"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// tunnelTraffic implements monitor.Config.Traffic.
func (w *Watcher) tunnelTraffic(ctx context.Context) []report.Traffic {
	all, _ := w.reports.Traffic(ctx) // a Pod that does not respond carries none
	return all
}

// shareChecks sends passed checks to sibling watchers, which can then postpone theirs, until ctx ends.
func (w *Watcher) shareChecks(ctx context.Context) error {
	for backoff.Sleep(ctx, probe.ShareEvery) {
		w.replica.TellPassed(w.gateways.Prober.Passed())
	}
	return nil
}
