package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/routing/outlier"
	"github.com/isthmus-dns/isthmus/internal/routing/serving"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// retryInterval is the pause before the clusters are tried again.
const retryInterval = 200 * time.Millisecond

// Errors of Open that a caller may want to tell from others.
var (
	ErrDenied      = errors.New("no rule allows this client")
	ErrLimited     = errors.New("a limit of the tunnel is reached")
	ErrServersDown = errors.New("no server accepts the connection")
	ErrUnreachable = errors.New(resultUnreachable) // which says nothing about the servers
	ErrLost        = link.ErrLost
)

// Client is for whom a stream is opened. Its address is in the Target. Both functions may be nil.
type Client struct {
	// Identify returns its identity, without the cluster. It may wait until the context ends.
	Identify func(context.Context) access.Client
	// Refuse is called as soon as Open has failed, before the failure is recorded.
	Refuse func()
	// Upstream is set for a stream that carries routed requests.
	Upstream *Upstream
}

// Open opens a stream to a service. It applies the limits, asks the Router, and tries the clusters until one accepts. The early
// data, which may be nil, reaches at most one server. After an error it has reached none, unless that is ErrLost or the context's.
// The context is only for opening, and its end may take a few seconds to be noticed.
func (t *Tunnel) Open(ctx context.Context, to Target, c Client, early *link.Early) (*Stream, error) {
	s := &Stream{t: t, upstream: c.Upstream, record: record{direction: directionOut, to: link.Request{Target: to}, began: time.Now()}}
	if c.Refuse == nil {
		c.Refuse = func() {}
	}
	if early == nil {
		early = &link.Early{}
	}
	var err error
	if s.releaseSlot, err = t.admitClient(to); err != nil {
		result, message := resultRefused, "client refused"
		if t.countLimit(err) {
			result, message = resultLimit, "client refused: too many connections"
		}
		t.log.Warn(message, "service", to.Service, "error", err)
		t.metrics.countUnserved(to.Service, result, false)
		c.Refuse()
		s.to.Trace = t.newTrace(expired, c)
		s.decision = access.Decision{Outcome: access.Failed, Reason: err.Error()}
		t.recordEnd(&s.record)
		if result == resultLimit {
			err = fmt.Errorf("%w: %w", ErrLimited, err)
		}
		return nil, err
	}
	s.to.Trace = t.newTrace(ctx, c)
	a := (&opening{t: t, to: s.to, early: early, upstream: c.Upstream, began: time.Now()}).connect(ctx)
	s.path, s.serverCluster, s.server = a.path, a.cluster, a.answer.Server
	s.hasSent = early.Len() > 0
	s.decision = a.decision()
	t.recordDecision(&s.record)
	if a.result == resultOK {
		t.opened.add(s)
		return s, nil
	}

	// A client may connect again as soon as it is refused, and must then find its slot free.
	s.releaseSlot()
	defer t.recordEnd(&s.record)
	if !c.Upstream.hasAlternative() {
		t.metrics.countUnserved(to.Service, a.result, a.answer.Denied)
	}
	if a.serversDown && c.Upstream == nil && !to.UDP && t.cfg.ServersDown != nil && t.outliers.isOutage(to) {
		t.cfg.ServersDown(portOf(to))
	}
	c.Refuse()
	switch {
	case a.result == resultLost:
		return nil, ErrLost
	case a.answer.Limited:
		return nil, fmt.Errorf("%w: %s", ErrLimited, a.answer.Reason)
	case a.answer.Denied:
		return nil, fmt.Errorf("%w: %s", ErrDenied, a.answer.Reason)
	case a.serversDown:
		return nil, fmt.Errorf("%w: %s", ErrServersDown, a.answer.Reason)
	case a.result == resultUnreachable && ctx.Err() == nil:
		return nil, ErrUnreachable
	}
	return nil, cmp.Or(ctx.Err(), errors.New(s.decision.Reason))
}

// opening is a connection that no cluster has accepted yet.
type opening struct {
	t        *Tunnel
	to       link.Request
	upstream *Upstream
	early    *link.Early
	began    time.Time
}

// attempt is the result of trying one cluster.
type attempt struct {
	result string
	path   path // with resultOK
	// serversDown says, with resultRefused, that the servers themselves refused in each cluster that was tried.
	serversDown bool
	// cluster is the one that has accepted or refused, and answer its response.
	cluster string
	answer  link.Response
}

// decision returns what the client's end records about the last attempt.
func (a attempt) decision() access.Decision {
	switch {
	case a.result == resultOK && a.answer.Denied:
		return access.Decision{Outcome: access.Audited, Reason: "no rule matches, but the server's cluster is in audit mode"}
	case a.result == resultOK:
		return access.Decision{Outcome: access.Allowed, Reason: "accepted"}
	case a.answer.Denied:
		return access.Decision{Outcome: access.Denied, Reason: a.answer.Reason}
	}
	return access.Decision{Outcome: access.Failed, Reason: cmp.Or(a.answer.Reason, a.result)}
}

// connect tries the clusters again and again while none can be reached, as a client's kernel repeats its SYN.
func (o *opening) connect(caller context.Context) attempt {
	ctx, cancel := context.WithTimeout(o.t.ended, link.ConnectTimeout)
	defer cancel()
	if caller != o.t.ended {
		defer context.AfterFunc(caller, cancel)()
	}
	buffer := o.t.account.Buffer(o.t.ownerOf(o.t.id.Cluster, o.to.Target), cancel)
	defer buffer.Close()
	o.early.ChargeTo(buffer)
	for {
		a := o.tryAll(ctx, o.route())
		if a.result != resultUnreachable || o.t.leaving.Err() != nil || o.upstream != nil {
			return a
		}
		select {
		case <-ctx.Done():
			return a
		case <-time.After(retryInterval):
		}
	}
}

func (o *opening) route() [][]Peer {
	if o.upstream == nil {
		return o.t.route(o.to.Target)
	}
	addrs := o.upstream.Peers()
	if len(addrs) == 0 {
		return nil
	}
	return [][]Peer{addrs}
}

// route returns the addresses of each cluster to try. It sorts them by what Observe returns, for the Routers that do not.
func (t *Tunnel) route(to Target) (clusters [][]Peer) {
	for _, peer := range t.cfg.Router.Route(to, to.Client.Addr()) {
		if last := len(clusters) - 1; last >= 0 && clusters[last][0].Cluster == peer.Cluster && clusters[last][0].Plain == peer.Plain {
			clusters[last] = append(clusters[last], peer)
		} else {
			clusters = append(clusters, []Peer{peer})
		}
	}
	if len(clusters) < 2 {
		return clusters
	}
	rank := map[string]serving.Rank{}
	for _, addrs := range clusters {
		var links func() []Peer
		if !t.isDirect(addrs[0]) {
			links = func() []Peer { return addrs }
		}
		rank[addrs[0].Cluster] = t.Observe(to, addrs[0].Cluster, outlier.Scope{Client: to.Client.Addr()}, links).Rank()
	}
	slices.SortStableFunc(clusters, func(a, b []Peer) int { return cmp.Compare(rank[a[0].Cluster], rank[b[0].Cluster]) })
	return clusters
}

// Observe returns what the tunnel has seen against a cluster, for a port of a service and the attempts in a scope. links returns the
// addresses of that cluster's tunnel, and is nil if the cluster is reached without one.
func (t *Tunnel) Observe(to Target, cluster string, scope outlier.Scope, links func() []Peer) serving.Obstacle {
	if links != nil && t.IsDisconnected(cluster) {
		// PoolOf also tells the pool of new addresses.
		if addrs := links(); len(addrs) == 0 || t.links.PoolOf(addrs).IsDown() || t.v1.AllDown(addrs) {
			return serving.Disconnected
		}
	}
	return t.outliers.obstacle(to, cluster, scope)
}

// FirstChoice returns the cluster that a new connection would try first, "" if there is none.
func (t *Tunnel) FirstChoice(to Target) string {
	if clusters := t.route(to); len(clusters) > 0 {
		return clusters[0][0].Cluster
	}
	return ""
}

// isDirect reports whether a peer is reached without a link.
func (t *Tunnel) isDirect(p Peer) bool { return p.Plain || p.Cluster == t.id.Cluster }

// tryAll tries clusters until one accepts. It stops if one may have delivered something and does not answer. The result is
// resultUnreachable if none has answered.
func (o *opening) tryAll(ctx context.Context, clusters [][]Peer) attempt {
	if len(clusters) == 0 {
		o.t.log.Warn("client refused: no cluster can serve it, and `isthmus explain` says why", "service", o.to.Service, "port", o.to.Port)
		return attempt{result: resultRefused, answer: link.Response{Reason: "no cluster can serve it"}}
	}
	last, serversDown, denied := attempt{result: resultUnreachable}, true, false
	for i, addrs := range clusters {
		cluster, r := addrs[0].Cluster, link.Request{Target: o.to.Target, Trace: o.to.Trace, LastResort: i == len(clusters)-1}
		var judged Attempt
		if o.upstream == nil {
			judged = o.t.BeginAttempt(r.Target, cluster, outlier.Scope{Client: r.Client.Addr()})
		} else {
			r.Server, r.LastResort = o.upstream.Server, o.upstream.IsPatient
		}
		try := o.tryTunnel
		if o.t.isDirect(addrs[0]) {
			try = o.tryDirect
		}
		a := try(ctx, addrs, r)
		switch {
		case a.result == resultOK:
			judged.accepted(a.path.v1 == nil) // protocol 1 does not report replies
			o.t.metrics.connect.WithLabelValues(o.to.Service, cluster).Observe(time.Since(o.began).Seconds())
			sent, _ := o.t.countersOf(directionOut, o.to, cluster)
			sent.Add(float64(o.early.Len()))
			a.path.judged = judged
			a.path.incarnation = addrs[0].Incarnation
			a.path.deniedElsewhere = denied
			return a
		case o.early.ClientGone(), errors.Is(ctx.Err(), context.Canceled) && o.t.ended.Err() == nil: // that says nothing about the cluster
			judged.End(outlier.Unknown)
			return attempt{result: resultReset}
		case a.result == resultLost:
			o.t.log.Warn("connection lost: its cluster vanished, and may have delivered the request", "cluster", cluster, "service", o.to.Service)
			judged.End(outlier.Unknown)
			return a
		case a.answer.Denied, a.answer.Limited: // a forbidden or greedy client must not get a cluster ejected for the others, or keep it so
			judged.End(outlier.Unknown)
			last, denied = a, denied || a.answer.Denied
		case a.result == resultRefused:
			judged.End(outlier.Refused)
			last = a
		default:
			judged.End(outlier.Unknown)
		}
		serversDown = serversDown && a.serversDown
	}
	last.serversDown = serversDown
	return last
}

// tryDirect connects to a server of the local cluster, or to a plaintext gateway.
func (o *opening) tryDirect(ctx context.Context, addrs []Peer, r link.Request) attempt {
	cluster, direction := addrs[0].Cluster, directionIn
	var s *server
	var err error
	if addrs[0].Plain {
		direction = directionPlain
		s, err = o.t.dialGateway(ctx, addrs, r)
	} else {
		s, err = o.t.dialServer(ctx, cluster, r)
	}
	if err != nil {
		return o.refusedBy(cluster, o.t.refuseRequest(direction, cluster, r.Target, err))
	}
	remote := newSocketSide(s.Conn, o.to.UDP, o.t.metrics.dropper(o.to.Service, dropSend))
	if err := o.early.Replay(remote); err != nil {
		remote.Abort()
		s.release()
		return attempt{result: resultLost}
	}
	ended := o.t.metrics.begin(direction, o.to.Service, cluster)
	return attempt{result: resultOK, cluster: cluster, answer: s.acceptance(), path: path{remote: remote, isCurrent: s.isCurrent, release: func(clean bool) {
		ended(clean)
		s.release()
	}}}
}

// tryTunnel opens a stream to a remote cluster's tunnel.
func (o *opening) tryTunnel(ctx context.Context, addrs []Peer, r link.Request) attempt {
	if slices.Contains(o.t.cfg.Protocols, ProtoShared) {
		remote, answer, release, err := o.t.links.PoolOf(addrs).Open(ctx, r, o.early, o.began)
		if !errors.Is(err, link.ErrProtocol1) {
			return o.resultOf(addrs[0].Cluster, path{remote: remote, release: release}, answer, err)
		}
	}
	last := attempt{result: resultUnreachable}
	for _, peer := range o.t.v1.InOrder(addrs) {
		l, answer, err := o.t.v1.Open(peer, r, o.early)
		switch a := o.resultOf(peer.Cluster, path{v1: l}, answer, err); {
		case a.result == resultOK, a.result == resultLost, o.early.ClientGone(), errors.Is(ctx.Err(), context.Canceled):
			return a
		case a.result == resultRefused:
			last = a
		}
	}
	return last
}

// resultOf classifies what a remote tunnel has answered, in either protocol.
func (o *opening) resultOf(cluster string, p path, answer link.Response, err error) attempt {
	switch {
	case errors.Is(err, link.ErrLost):
		return attempt{result: resultLost}
	case errors.Is(err, link.ErrCertificate):
		return attempt{result: resultRefused}
	case err != nil:
		return attempt{result: resultUnreachable}
	case answer.Status != link.Accepted:
		return o.refusedBy(cluster, answer)
	}
	return attempt{result: resultOK, path: p, cluster: cluster, answer: answer}
}

func (o *opening) refusedBy(cluster string, r link.Response) attempt {
	o.t.log.Warn("connection refused by cluster", "cluster", cluster, "service", o.to.Service, "port", o.to.Port, "reason", r.Reason)
	return attempt{result: resultRefused, serversDown: r.ServerDown, cluster: cluster, answer: r}
}
