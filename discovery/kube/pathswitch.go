package kube

import (
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/discovery/export"
)

// Remote clusters reach a service on one of two paths: a gateway, such as a load balancer, or the tunnel, Isthmus's own
// proxy. This file moves a service from one to the other without losing connections. New client rules move the
// clients on a shared network in the same way, from the Pods to the tunnel.
//
// A move has this timeline:
//
//	0 s    The objects ask for the new path. The record keeps the old one.
//	5 s    The record gets the new path (prepareTime).
//	15 s   The move ends (settleTime). A gateway that Isthmus has created is deleted later (retirement.go).
//
// Both paths must work during the move, so the record has Switching set. That flag makes the tunnel accept connections for the
// service, and makes remote clusters keep a virtual IP for it: a ClusterIP that routes to their tunnel.

const (
	// prepareTime is the first phase: remote clusters create a virtual IP and wait for kube-proxy, and the new gateway
	// starts to forward.
	prepareTime = 5 * time.Second
	// settleTime is the second phase, in which DNS caches expire.
	settleTime = 10 * time.Second
)

// pathSwitch is a move that is under way.
type pathSwitch struct {
	to    pathKind
	began time.Time
}

// pathKind has the fields of a record whose change is a move.
type pathKind struct{ tunnel, noDirect bool }

func pathKindOf(record *discovery.Service) pathKind { return pathKind{record.Tunnel, record.NoDirect} }

// movePhase is a service's place on the timeline.
type movePhase int

const (
	phaseNone movePhase = iota
	phasePreparing
	phaseSettling
)

// switchPath delays a change between a gateway and the tunnel until the new path works. It edits the record in result, which
// arrives with the wanted path.
func (c *controller) switchPath(key cache.ObjectName, result *export.Result) {
	record, published := result.Service, c.published(serviceKey(key))

	// Getting a first path or losing the path is no move, and takes effect at once. But a service that leaves the tunnel stays
	// on it while its new gateway awaits an address, which may take a load balancer minutes.
	hadPath := c.hasPath(published) || c.leavesDirect(key, record, published)
	if !hadPath || !c.hasPath(record) {
		delete(c.switches, key)
		wasOnTunnel := c.hasPath(published) && published.Tunnel
		if wasOnTunnel && record != nil && result.Awaits {
			c.keepPublishedPath(key, record, published)
		}
		return
	}

	phase := c.updateMove(key, record, published)
	record.Switching = phase != phaseNone
	if phase == phasePreparing {
		c.keepPublishedPath(key, record, published)
		if record.NoDirect && record.Kind == discovery.KindClusterIP { // the wanted record lists no Pods
			record.Endpoints = published.Endpoints
			record.ManualEndpoints = published.ManualEndpoints
		}
	}
}

// hasPath reports whether remote clusters have an address for a service. record may be nil.
func (c *controller) hasPath(record *discovery.Service) bool {
	return record != nil && len(c.local.GatewaysFor(record)) > 0
}

// leavesDirect reports whether clients on a shared network have to move to the tunnel, or are moving. Both records may be nil.
func (c *controller) leavesDirect(key cache.ObjectName, wanted, published *discovery.Service) bool {
	if wanted == nil || published == nil || !wanted.NoDirect {
		return false
	}
	wasDirect := len(published.Endpoints) > 0 && !published.NoDirect
	return wasDirect || c.switches[key].to.noDirect
}

// updateMove starts, continues or ends the move of a service to the wanted path, and returns its phase.
func (c *controller) updateMove(key cache.ObjectName, wanted, published *discovery.Service) movePhase {
	isWantedPathPublished := pathKindOf(published) == pathKindOf(wanted)
	move, isMoving := c.switches[key]
	if !isMoving || move.to != pathKindOf(wanted) { // a move in the other direction is abandoned
		if isWantedPathPublished {
			delete(c.switches, key)
			return phaseNone
		}
		move = c.startMove(key, pathKindOf(wanted))
	}

	switch elapsed := time.Since(move.began); {
	case elapsed < prepareTime:
		return phasePreparing
	case elapsed < prepareTime+settleTime:
		return phaseSettling
	}

	// The move has ended. If it were deleted while the old path is still published, the next build would start it again.
	if isWantedPathPublished {
		delete(c.switches, key)
	}
	return phaseNone
}

// startMove stores a move that begins now, and has the record rebuilt at the end of each phase.
func (c *controller) startMove(key cache.ObjectName, to pathKind) pathSwitch {
	c.switches[key] = pathSwitch{to: to, began: time.Now()}
	for _, wait := range []time.Duration{prepareTime, prepareTime + settleTime} {
		time.AfterFunc(wait, func() { c.queue.Add(serviceItem(key)) })
	}
	return c.switches[key]
}

// keepPublishedPath gives a record the path of the published one. If other Services have got all addresses of that path, the
// record keeps the wanted path instead.
func (c *controller) keepPublishedPath(key cache.ObjectName, record, published *discovery.Service) {
	restored := c.withPublishedGateways(key, record, published)
	hadGateways := len(published.Gateways) > 0 // a record that uses the tunnel or a gateway set has none to lose
	if hadGateways && len(restored.Gateways) == 0 {
		return
	}
	restored.Tunnel, restored.GatewaySet = published.Tunnel, published.GatewaySet
	*record = restored
}
