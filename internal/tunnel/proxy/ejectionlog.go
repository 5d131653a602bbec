package proxy

import (
	"fmt"
	"time"

	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
)

// This file counts and logs ejections.

var causes = map[outlier.Outcome]string{outlier.Failed: "errors", outlier.TimedOut: "timeouts", outlier.Refused: "refused connections"}

// reportEjection logs the start or the end of an ejection. Its time is an attribute, because the logger drops lines that repeat.
func (t *Tunnel) reportEjection(a Attempt, outcome outlier.Outcome, change outlier.Change) {
	service, cluster, scope := a.port.Service, a.attempt.Cluster, change.Scope
	attrs := []any{"service", service, "port", a.port.Port, "cluster", cluster, "at", time.Now().UTC().Format(time.RFC3339)}
	unit := ""
	if scope.Client.IsValid() {
		unit = "client"
		attrs = append(attrs, unit, scope.Client)
	}
	if scope.Path != 0 {
		unit = "path"
		attrs = append(attrs, unit, fmt.Sprintf("%.80s", a.Path))
	}
	if scope.Server.IsValid() {
		unit = "server"
		attrs = append(attrs, unit, scope.Server)
	}

	if change.Failures == 0 {
		t.log.Info("ejection ended: its servers work again", attrs...)
		return
	}
	attrs = append(attrs, "cause", causes[outcome], "failures", change.Failures)
	if unit == "" {
		t.log.Warn("cluster ejected: its servers keep failing, so others are tried first", attrs...)
		return
	}
	t.metrics.partialEjections.WithLabelValues(service, cluster, unit).Inc()
	t.log.Warn("partial ejection: one server, path or client keeps failing, so only its traffic moves", append(attrs, "scope", unit)...)
}

// reportFailing counts a cluster that begins or ceases to fail for all that a port is used for.
func (t *Tunnel) reportFailing(service, cluster string, isFailing bool) {
	if !isFailing {
		t.metrics.ejected.WithLabelValues(service, cluster).Dec()
		return
	}
	t.metrics.ejected.WithLabelValues(service, cluster).Inc()
	t.metrics.ejections.WithLabelValues(service, cluster).Inc()
}
