package serving

import (
	"slices"

	"github.com/isthmus-dns/isthmus/discovery/locality"
	"github.com/isthmus-dns/isthmus/internal/routing/route"
)

// Decide returns the ranking for a query.
//
// Traffic passes two stages. First DNS or kube-proxy sends a part of it straight to servers, whatever stands against them. The rest
// enters the tunnel, which gives it to the backends of the best rank.
func (w World) Decide(q Query) Ranking {
	d := w.rank(q)
	d.divide(d.tunnelShare)
	return d.Ranking
}

// Rank is Decide for the tunnel, which needs only the order. It omits the shares of the backends behind the tunnel.
func (w World) Rank(q Query) Ranking { return w.rank(q).Ranking }

func (w World) rank(q Query) decision {
	d := decision{World: w, query: q}
	x := w.Source.Exports(q.Target)
	switch {
	case q.Importer != nil:
		d.addImporter(x)
	case q.Global && x != nil:
		d.addGlobal(x)
	default:
		d.addTunnel(x, q.Port, 1)
	}
	return d
}

// decision is the state of Decide.
type decision struct {
	World
	Ranking
	query       Query
	tunnelShare float64 // of the traffic
}

// addImporter adds the backends of an ordinary name. kube-proxy gives each endpoint the same share.
func (d *decision) addImporter(x *Exports) {
	im := d.query.Importer
	ready, toTunnel := im.Ready, im.TunnelPods
	own := Backend{
		Target: Target{Service: im.Key}, Cluster: im.Cluster, Port: d.query.Port, Ready: im.Ready, Direct: true, Forwarding: route.Local,
	}
	switch {
	case slices.Contains(d.query.Without, im.Cluster):
		own.Obstacle = Lost
		ready = 0
		toTunnel = 1 // the failover would list it
	case im.Total == 0:
		own.Obstacle = ScaledToZero
	case im.Ready == 0:
		own.Obstacle = Unready
	}
	port := Port{Protocol: d.query.Port.Protocol}
	for _, p := range im.Ports {
		if PortOf(p.Port) == d.query.Port {
			port.Number = p.Exported
		}
	}
	if port.Number == 0 { // the tunnel's slice lacks the port
		toTunnel = 0
	}
	endpoints := float64(max(ready+toTunnel, 1))
	if im.HasPods {
		own.Share = float64(ready) / endpoints
		d.Backends = append(d.Backends, own)
	}
	d.addTunnel(x, port, float64(toTunnel)/endpoints)
}

// addGlobal adds the backends of a name that Isthmus resolves.
func (d *decision) addGlobal(x *Exports) {
	port, answers := d.query.Port, x.answersWithout(d.query.Without)
	listens := slices.ContainsFunc(x.Listening, func(p Port) bool { return port == Port{} || p == port })
	viaTunnel := x.Resolves && listens
	toTunnel := 0.0
	for i := range x.All {
		e := &x.All[i]
		bypasses := x.BypassesTunnel && answers[i] == 1 && !slices.Contains(x.PerRequest, port)
		isDirect := x.IsLocal(e) && (!x.IncludesLocal || bypasses)
		if viaTunnel && !isDirect {
			toTunnel += answers[i]
			continue
		}
		b := d.backendOf(x, i, Backend{Target: d.query.Target, Port: port, Direct: true})
		b.Share = answers[i]
		d.Backends = append(d.Backends, b)
	}
	if !viaTunnel {
		return
	}
	if slices.Max(answers) == 0 { // the name does not resolve, so no request meets a rule
		d.query.Rule = nil
	}
	d.addTunnel(x, port, toTunnel)
}

// answersWithout returns each export's share of the DNS answers while some clusters are down.
func (x *Exports) answersWithout(lost []string) []float64 {
	answers := make([]float64, len(x.All))
	if x.Plan != nil && !slices.ContainsFunc(x.All, func(e Export) bool { return x.isLost(&e, lost) }) {
		for i := range x.All {
			answers[i] = x.All[i].Answers
		}
		return answers
	}
	candidates := make([]locality.Candidate, len(x.All))
	for i := range x.All {
		candidates[i] = x.All[i].Candidate
		candidates[i].Drained = x.isLost(&x.All[i], lost)
	}
	for i, v := range locality.Decide(x.Viewer, x.Policy, candidates).Verdicts {
		answers[i] = v.Share
	}
	return answers
}

// isLost reports whether an export is gone with some clusters: with its own, or with the last of its relays. The loss of the local
// cluster means that of its servers only, because its clients are the ones that ask.
func (x *Exports) isLost(e *Export, lost []string) bool {
	if len(lost) == 0 {
		return false
	}
	remains := func(relay string) bool { return relay == x.Viewer.Cluster || !slices.Contains(lost, relay) }
	return slices.Contains(lost, e.Candidate.Cluster) || len(e.Relays) > 0 && !slices.ContainsFunc(e.Relays, remains)
}

// addTunnel adds the backends behind the tunnel's listener, which gets a share of the traffic.
func (d *decision) addTunnel(x *Exports, port Port, share float64) {
	own := Backend{Target: d.query.Target, Port: port}
	// The listener of a service without endpoints is closed, so only the connections that are open already meet its rules.
	isNewConnection := d.query.Global || d.query.Importer != nil
	isRefused := x == nil || isNewConnection && !d.hasEndpoints(x, port)
	switch {
	case d.query.Rule != nil && !isRefused:
		d.addRule(x, own)
	case x == nil || x.IncludesLocal || x.HasPriorities() || own.Target.WithLocal || own.Target.Cluster != "":
		d.addLeg(x, own, 1, func(*Export) bool { return true })
	default:
		// DNS sends clients to the local cluster directly. It gets the connections of those that resolved the name before the
		// remote clusters failed.
		d.addLeg(x, own, 1, func(e *Export) bool { return !x.IsLocal(e) })
		d.legs[len(d.legs)-1].isRemoteShare = !slices.Contains(d.query.Without, x.Viewer.Cluster)
		d.addLeg(x, own, 0, x.IsLocal)
	}
	d.tunnelShare = share
}

func (d *decision) hasEndpoints(x *Exports, port Port) bool {
	return slices.ContainsFunc(x.All, func(e Export) bool { return e.Ready > 0 && e.HasPort(port) && !x.isLost(&e, d.query.Without) })
}

// addLeg adds a backend for each selected export, with b as the template.
func (d *decision) addLeg(x *Exports, b Backend, weight uint32, selects func(*Export) bool) {
	if x == nil {
		b.Cluster, b.Obstacle = b.Target.Cluster, NotExported
		d.Backends = append(d.Backends, b)
		return
	}
	l := leg{exports: x, weight: weight, first: len(d.Backends)}
	d.Backends = slices.Grow(d.Backends, len(x.All))
	for i := range x.All {
		if selects(&x.All[i]) {
			d.Backends = append(d.Backends, d.backendOf(x, i, b))
		}
	}
	l.end = len(d.Backends)
	d.legs = append(d.legs, l)
}

// backendOf completes b as the backend of an export.
func (d *decision) backendOf(x *Exports, i int, b Backend) Backend {
	e := &x.All[i]
	b.Cluster, b.Export, b.Index = e.Candidate.Cluster, e, i
	b.Ready, b.Forwarding, b.Affine = e.Ready, e.Forwarding, x.Affine
	b.Splits = b.Splits && !e.Candidate.Spare
	b.Obstacle = d.recordedObstacle(x, &b)
	if b.Obstacle.Rank() == RankNever {
		return b
	}
	if barrier := d.barrier(&b); barrier != None {
		b.Obstacle = barrier
		return b
	}
	b.Holds = e.Candidate.Holds && (b.Obstacle == None || b.Obstacle == Awaited)
	if d.Observe == nil || b.Obstacle == Awaited {
		return b
	}
	switch seen := d.Observe(d.query, b); {
	case seen == Refusing && b.Obstacle == NotServing: // the probe has confirmed what the kubelet says
		b.Obstacle = Unready
	case seen.Rank() > b.Obstacle.Rank():
		b.Obstacle = seen
	}
	return b
}

// recordedObstacle returns the obstacle that records, health checks and drains show.
func (d *decision) recordedObstacle(x *Exports, b *Backend) Obstacle {
	e, c := b.Export, &b.Export.Candidate
	// An export without a ready endpoint may have no address for that reason alone.
	lacksRoute := !c.Reach.OK() && (c.Reach != locality.NoAddress || e.Ready > 0)
	isDown := c.IsDown()
	isAwaited := c.Holds && e.Serving == 0 && !c.Spare
	isForwarded := b.Direct || d.mayForward(b)
	isBehindGateway := b.Forwarding != route.None && !isForwarded
	switch {
	case x.isLost(e, d.query.Without):
		return Lost
	case !e.HasPort(b.Port):
		return NoPort
	case b.Target.Subset != "" && (e.Service.Subset(b.Target.Subset) == nil || isBehindGateway):
		return NoSubset
	case isAwaited && c.Reach.OK() && !isDown && isForwarded:
		return Awaited
	case e.Total == 0:
		return ScaledToZero
	case c.Reach == locality.Unresolved || c.Reach == locality.NoHost:
		return Unresolved
	case lacksRoute:
		return NoPath
	case e.Ready == 0:
		return Unready
	case !isForwarded:
		return NoPath
	case b.Direct && c.Reach == locality.ByTunnel && !x.Resolves:
		return NoVirtualIP
	case isDown || slices.Contains(e.DownPorts, b.Port):
		return Unreachable
	case e.Serving == 0:
		return NotServing
	case c.Spare:
		return Drained
	}
	return None
}

// mayForward reports whether the tunnel connects to a backend. A rule must not make it dial an address that a tenant has chosen, so
// it reaches other services only locally or through tunnels. The same holds for a subset, which a gateway would not keep to.
func (d *decision) mayForward(b *Backend) bool {
	if b.Target.Service != d.query.Service || b.Target.Subset != "" {
		return b.Forwarding == route.Local || b.Forwarding == route.Tunnel
	}
	return b.Forwarding != route.None
}

// barrier returns what keeps the query's clients from a backend, although other clients may reach it.
func (d *decision) barrier(b *Backend) Obstacle {
	if b.Direct {
		return None
	}
	if im := d.query.Importer; im != nil && im.Blocked != None {
		return im.Blocked
	}
	if b.Forwarding != route.Local && b.Forwarding != route.Tunnel { // only tunnels enforce client rules
		return None
	}
	for _, client := range d.query.Clients {
		if !b.Export.Service.Policy(b.Cluster).Decide(client).Admits() {
			return Denied
		}
	}
	return None
}
