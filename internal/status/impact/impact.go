// Package impact finds the services that local clients cannot use, and those that have failed over.
//
// Its inputs are the table, the routing decisions, and what the tunnel knows of servers and clients. It does no I/O, and words no
// message: internal/status does.
package impact

import (
	"cmp"
	"slices"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/answer"
	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

// Reason is why one cluster cannot serve a service. The values are in the API and in a metric.
type Reason string

// The reasons.
const (
	NoLocalTunnel Reason = "noLocalTunnel"
	Unreachable   Reason = "unreachable"  // its tunnel or gateways fail their health checks
	Revoked       Reason = "revoked"      // so its exports have left the table
	Unidentified  Reason = "unidentified" // its client rules need identities, and the local list of Pods has expired
	Refusing      Reason = "refusing"
	Failing       Reason = "failing" // its servers reply with 5xx, or not at all
	Unready       Reason = "unready"
	NoPath        Reason = "noPath"
	Unresolved    Reason = "unresolved" // its gateway's host name has no address
	ScaledToZero  Reason = "scaledToZero"
)

// Obstacle keeps clients from one cluster.
type Obstacle struct {
	Cluster string `json:"cluster"`
	Reason  Reason `json:"reason"`
}

// Service is an affected service.
type Service struct {
	Name      discovery.Key `json:"service"`
	Port      uint16        `json:"port,omitempty"` // if only that one of several is known to be affected
	Obstacles []Obstacle    `json:"obstacles"`      // of all clusters, or after a failover of those that clients would prefer
	ServedBy  []string      `json:"servedBy,omitempty"`
}

// World is the state that services are judged by.
type World struct {
	Table    *discovery.Table
	Decider  *answer.Decider
	Viewer   *discovery.Viewer
	Faults   map[discovery.Key][]tunnel.Fault
	Troubled map[string]int  // failed health checks, by cluster
	Revoked  map[string]bool // clusters with a revocation
	// NoTunnel reports that no local tunnel Pod is ready, and NoIdentities that the list of Pods has expired.
	NoTunnel, NoIdentities bool
}

// isSuspect is false for most services, and is much cheaper than judging them.
func (w *World) isSuspect(e *discovery.Entry) bool {
	return w.NoTunnel || len(w.Faults[e.Key]) > 0 || slices.ContainsFunc(e.Candidates, func(c discovery.Candidate) bool {
		return w.Troubled[c.Cluster] > 0 || c.Service.Ready() == 0 || w.NoIdentities && len(c.Service.Clients) > 0
	})
}

// Obstacles returns those of all clusters of a service that seems to have any.
func (w *World) Obstacles(e *discovery.Entry) (all []Obstacle) {
	if w.Decider == nil || w.Viewer == nil || !w.isSuspect(e) {
		return nil
	}
	for i, c := range w.Decider.Candidates(e) {
		if reason := w.reason(e, i, &c, 0); reason != "" {
			all = append(all, Obstacle{c.Cluster, reason})
		}
	}
	return all
}

// reason returns why candidate i cannot serve a port, or "". Port 0 stands for any.
func (w *World) reason(e *discovery.Entry, i int, c *locality.Candidate, port uint16) Reason {
	s := e.Candidates[i].Service
	switch {
	case s.Total() == 0:
		return ScaledToZero
	case c.Reach == locality.Unresolved || c.Reach == locality.NoHost:
		return Unresolved
	case !c.Reach.OK() && (c.Reach != locality.NoAddress || s.Ready() > 0):
		return NoPath
	case c.Reach == locality.ByTunnel && w.NoTunnel:
		return NoLocalTunnel
	case c.Reach.Remote() && c.Gateway == locality.GatewayDown:
		return Unreachable
	case s.Ready() == 0:
		return Unready
	case c.Reach == locality.ByTunnel && w.NoIdentities && !s.Audit && s.Policy(c.Cluster).NeedsIdentity(w.Viewer.Cluster):
		return Unidentified
	}
	for _, f := range w.Faults[e.Key] {
		if cmp.Or(f.Cluster, c.Cluster) == c.Cluster && cmp.Or(port, f.Port) == f.Port {
			if s.Serving() == 0 { // publishNotReadyAddresses
				return Unready
			}
			return map[bool]Reason{true: Refusing, false: Failing}[f.Refuses]
		}
	}
	return ""
}

// judge returns a service without obstacles if it is not affected. Servers may fail on different ports in different clusters, so
// each port with a fault is judged by itself.
func (w *World) judge(e *discovery.Entry) (worst Service) {
	candidates := w.Decider.Candidates(e)
	var ports []uint16
	for _, f := range w.Faults[e.Key] {
		ports = append(ports, f.Port)
	}
	if slices.Sort(ports); len(ports) == 0 {
		ports = []uint16{0}
	}
	for _, port := range slices.Compact(ports) {
		if s := w.judgePort(e, candidates, port); len(s.Obstacles) > 0 {
			if worst = s; len(s.ServedBy) == 0 {
				break
			}
		}
	}
	return worst
}

// judgePort compares where clients go with where they would go if all clusters were healthy.
func (w *World) judgePort(e *discovery.Entry, candidates []locality.Candidate, port uint16) Service {
	s, reasons := Service{Name: e.Key}, make([]Reason, len(candidates))
	actual, healthy := slices.Clone(candidates), slices.Clone(candidates)
	for i := range candidates {
		c := &healthy[i]
		if len(e.Candidates[i].Service.Ports) > 1 {
			s.Port = port
		}
		reasons[i] = w.reason(e, i, c, port)
		actual[i].Drained, c.Gateway, c.Freshness = reasons[i] != "", locality.GatewayUp, locality.Fresh
		if reasons[i] != ScaledToZero || c.Cluster == w.Viewer.Cluster { // a remote cluster without Pods is no part of the service
			c.Ready = max(c.Total, 1)
		}
	}
	policy := w.Decider.Policy(e.Key)
	for i, v := range locality.Decide(*w.Viewer, policy, actual).Verdicts {
		if v.In {
			s.ServedBy = append(s.ServedBy, candidates[i].Cluster)
		}
	}
	canServe := slices.Contains(reasons, "")
	for i, v := range locality.Decide(*w.Viewer, policy, healthy).Verdicts {
		if reasons[i] != "" && (!canServe || v.In && len(s.ServedBy) > 0) {
			s.Obstacles = append(s.Obstacles, Obstacle{candidates[i].Cluster, reasons[i]})
		}
	}
	return s
}
