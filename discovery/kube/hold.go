package kube

import (
	"log/slog"
	"maps"
	"slices"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/isthmus-dns/isthmus/discovery"
)

// holdDown is how long a service or a gateway set keeps the addresses that its objects have lost. Controllers of load
// balancers clear a status while they restart or move it, and write the same address again within seconds.
const holdDown = time.Minute

// hold reports whether the published gateways stay, because the present ones are worse and holdDown has not passed. name is
// the Service or the set that has the gateways. When the time is over, wake is put into the queue.
func (w *watch) hold(name, wake cache.ObjectName, published, now []discovery.Gateway) bool {
	if had := rank(published); had == written || rank(now) >= had {
		delete(w.lost, name)
		return false
	}
	until, known := w.lost[name]
	if !known {
		until = time.Now().Add(holdDown)
		w.lost[name] = until
		time.AfterFunc(holdDown, func() { w.queue.Add(wake) })
		w.source.log.Info("gateway lost its last address, held for a while", slog.String("of", name.String()), slog.String("for", holdDown.String()))
	}
	return time.Now().Before(until)
}

// written is the rank of gateways that are in watcher.yaml or an annotation. They do not depend on a status.
const written = 3

// rank orders gateways by where their addresses come from. When a better one goes, the next takes its place.
func rank(gateways []discovery.Gateway) int {
	best := 0
	for _, g := range gateways {
		switch g.Kind {
		case discovery.GatewayStatic:
			return written
		case discovery.GatewayNodePort:
			best = max(best, 1)
		default:
			best = 2
		}
	}
	return best
}

// holdService gives a Service that waits for an address the gateways, and the ports there, that were published last.
func (w *watch) holdService(key cache.ObjectName, s *discovery.Service) {
	if w.source.cfg.Table == nil || w.own == nil {
		return
	}
	published := w.source.cfg.Table.Service(w.own.Name, s.Key())
	if published == nil || !w.hold(key, key, published.Gateways, s.Gateways) {
		return
	}
	s.Gateways = published.Gateways
	for i := range s.Ports {
		port := &s.Ports[i]
		port.Gateway, port.NoGateway = 0, false
		if j := slices.IndexFunc(published.Ports, func(o discovery.Port) bool {
			return o.Name == port.Name && o.Protocol == port.Protocol && o.Port == port.Port
		}); j >= 0 {
			port.Gateway, port.NoGateway = published.Ports[j].Gateway, published.Ports[j].NoGateway
		}
	}
}

// holdSets does the same for the cluster's gateway sets. A set serves all Services that have no gateway of their own, so an
// empty one takes most of a cluster away. Its entries are in watcher.yaml, so their objects are missed although somebody may
// have deleted them.
func (w *watch) holdSets(cluster string, sets []discovery.GatewaySet) {
	if w.source.cfg.Table == nil {
		return
	}
	published := discovery.FindCluster(*w.source.cfg.Table.Records(), cluster)
	if published == nil {
		return
	}
	for i := range sets {
		set := &sets[i]
		var before []discovery.Gateway // none of a set that is new in watcher.yaml
		if j := slices.IndexFunc(published.GatewaySets, func(s discovery.GatewaySet) bool { return s.Name == set.Name }); j >= 0 {
			before = published.GatewaySets[j].Gateways
		}
		if set.Name == tunnelSet {
			before = published.Tunnel
		}
		if w.hold(cache.ObjectName{Name: set.Name}, clusterRecord, before, set.Gateways) {
			set.Gateways = before
		}
	}
}

// Inherit makes all records anew and hands them out before it returns. Call it when a term begins, before anything is
// published: what this cluster published last is known only now, and gateways that have lost their address since are held.
func (s *Source) Inherit() {
	w := s.watch
	w.mu.Lock()
	batch := append(slices.Collect(maps.Keys(w.sent)), clusterRecord)
	w.mu.Unlock()
	w.update(batch, false)
}
