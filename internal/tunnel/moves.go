package tunnel

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/proxy"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

const (
	// moveLogInterval is far shorter than a shift or an overflow can be.
	moveLogInterval = time.Second
	// minRequests is the rate per second at which a cluster counts as getting requests: one within the last 7 s.
	minRequests = 0.05
)

// Moves returns the current ones, in no order. Those of one member, server, client or path are only logged, and so are those of a
// name that is pinned to a cluster, whose traffic cannot move.
func (p *Process) Moves() []serving.Move {
	all, results := []serving.Move{}, p.tunnel.Results().All()
	maps.DeleteFunc(results, func(to proxy.Target, _ map[string]outlier.Result) bool { return to.Cluster != "" })
	for _, o := range p.ejections() {
		if o.Target.Cluster != "" {
			continue
		}
		m := newMove(serving.Ejection, o.Target, o.Cluster, results[o.Target][o.Cluster])
		m.Obstacle = p.refusals.obstacleOf(o)
		all = append(all, m)
	}
	all = append(all, findSplits(results)...)
	return all[:min(len(all), report.MaxTrafficRows)]
}

func newMove(kind serving.MoveKind, to proxy.Target, from string, r outlier.Result) serving.Move {
	return serving.Move{
		Kind: kind, Service: discovery.Key(to.Service), Subset: to.Subset, Port: to.Port, From: from, FailureRate: r.FailureRate,
	}
}

// findSplits returns the shifts and overflows.
func findSplits(results map[proxy.Target]map[string]outlier.Result) (all []serving.Move) {
	for port, byCluster := range results {
		for cluster, r := range byCluster {
			if !r.ShiftedSince.IsZero() {
				m := newMove(serving.Shift, port, cluster, r)
				m.Since = r.ShiftedSince
				all = append(all, withDestinations(m, byCluster))
			}
			if !r.FullSince.IsZero() {
				m := newMove(serving.Overflow, port, cluster, r)
				m.Since, m.Overflow = r.FullSince, r.Overflow
				all = append(all, withDestinations(m, byCluster))
			}
		}
	}
	return all
}

func withDestinations(m serving.Move, byCluster map[string]outlier.Result) serving.Move {
	for cluster, r := range byCluster {
		m.Requests += r.Requests
		if cluster != m.From && cluster != "" && r.Requests >= minRequests {
			m.To = append(m.To, cluster)
		}
	}
	slices.Sort(m.To)
	return m
}

// splitID identifies a shift or an overflow for as long as it lasts.
type splitID struct {
	kind         serving.MoveKind
	service      discovery.Key
	subset, from string
	port         uint16
}

var splitMessages = map[serving.MoveKind]struct{ began, ended string }{
	serving.Shift:    {"traffic shifted: another cluster fails fewer requests", "shift ended"},
	serving.Overflow: {"cluster full: requests beyond its isthmus.dev/max-requests go to others, or get 503", "overflow ended"},
}

// logSplits logs the start and the end of each shift and overflow, until ctx ends. Package proxy logs ejections. Times are
// attributes, because the logger drops lines that repeat.
func (p *Process) logSplits(ctx context.Context) {
	before := map[splitID]serving.Move{}
	for backoff.Sleep(ctx, moveLogInterval) {
		now := map[splitID]serving.Move{}
		for _, m := range findSplits(p.tunnel.Results().All()) {
			now[splitID{m.Kind, m.Service, m.Subset, m.From, m.Port}] = m
		}

		for id, m := range now {
			if _, isKnown := before[id]; !isKnown {
				p.listeners.log.Warn(splitMessages[m.Kind].began, append(attrsOf(m, m.Since), countsOf(m)...)...)
			}
		}
		for id, m := range before {
			if _, lasts := now[id]; !lasts {
				attrs := append(attrsOf(m, time.Now()), "lasted", time.Since(m.Since).Round(time.Second).String())
				p.listeners.log.Info(splitMessages[m.Kind].ended, attrs...)
			}
		}
		before = now
	}
}

func attrsOf(m serving.Move, at time.Time) []any {
	return []any{"service", m.Service, "port", m.Port, "cluster", m.From, "at", at.UTC().Format(time.RFC3339)}
}

func countsOf(m serving.Move) []any {
	round := func(x float64) float64 { return math.Round(100*x) / 100 }
	attrs := []any{"to", m.To, "requestsPerSecond", round(m.Requests)}
	if m.Kind == serving.Overflow {
		return append(attrs, "overflowPerSecond", round(m.Overflow))
	}
	return append(attrs, "failureRate", round(m.FailureRate))
}
