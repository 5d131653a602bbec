package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/internal/access"
)

const (
	// connectTimeout is how long a connection waits for its last cluster. Most clients give up sooner.
	connectTimeout = time.Minute
	retryInterval  = 200 * time.Millisecond
	// replyGrace is how long after a client's end a connection without a reply counts as failed.
	replyGrace = time.Second
)

// Forward carries the connections of a listener to a target, until the listener is closed or the process has to end.
func (t *Tunnel) Forward(l net.Listener, to Target) {
	t.files.Add(1)
	defer t.files.Add(-1)
	_ = t.accept(l, func(c net.Conn) func() {
		return func() {
			prepare(c)
			t.forward(c, newSocketSide(c, false, nil), to, addrOf(c.RemoteAddr()))
		}
	})
}

func addrOf(a net.Addr) netip.AddrPort {
	switch a := a.(type) {
	case *net.TCPAddr:
		return netip.AddrPortFrom(a.AddrPort().Addr().Unmap(), a.AddrPort().Port())
	case *net.UDPAddr:
		return netip.AddrPortFrom(a.AddrPort().Addr().Unmap(), a.AddrPort().Port())
	}
	return netip.AddrPort{}
}

// opening is a client's connection that no cluster has accepted yet.
type opening struct {
	t     *Tunnel
	conn  endpoint
	local side // the same connection
	to    Target
	began time.Time
	early earlyData
}

// attempt is the result of trying one cluster. With resultOK, carry takes over the connection, and calls done at its end.
type attempt struct {
	result string
	carry  func(done func())
	// serversDown says, with resultRefused, that the servers themselves refused in each cluster that was tried.
	serversDown bool
	// cluster is the one that has accepted or refused, and answer its response.
	cluster string
	answer  response
}

// verdict returns what the client's end records about the last attempt.
func (a attempt) verdict() access.Verdict {
	switch {
	case a.result == resultOK && a.answer.denied:
		return access.Verdict{Outcome: access.Audited, Reason: "no rule matches, but the server's cluster is in audit mode"}
	case a.result == resultOK:
		return access.Verdict{Outcome: access.Allowed, Reason: "accepted"}
	case a.answer.denied:
		return access.Verdict{Outcome: access.Denied, Reason: a.answer.reason}
	}
	return access.Verdict{Outcome: access.Failed, Reason: cmp.Or(a.answer.reason, a.result)}
}

// forward finds a cluster for a client's connection or flow, and carries it.
func (t *Tunnel) forward(conn endpoint, local side, to Target, from netip.AddrPort) {
	to.Client = from
	rec := &record{direction: directionOut, began: time.Now()}
	release, err := t.admitClient(to)
	if err != nil {
		result, message := resultRefused, "client refused"
		if t.countLimit(err) {
			result, message = resultLimit, "client refused: too many connections"
		}
		t.log.Warn(message, "service", to.Service, "error", err)
		t.metrics.calls.WithLabelValues(directionOut, to.Service, "", result).Inc()
		local.abort()
		to.trace = t.identify(expired, conn, to)
		rec.to, rec.verdict = to, access.Verdict{Outcome: access.Failed, Reason: err.Error()}
		t.recordEnd(rec)
		return
	}
	to.trace = t.identify(t.ended, conn, to)
	a := (&opening{t: t, conn: conn, local: local, to: to, began: time.Now()}).connect()
	rec.to, rec.serverCluster, rec.verdict = to, a.cluster, a.verdict()
	t.recordDecision(rec)
	done := func() {
		t.recordEnd(rec)
		release()
	}
	if a.result != resultOK {
		defer done()
		t.metrics.calls.WithLabelValues(directionOut, to.Service, "", a.result).Inc()
		if a.serversDown && !to.UDP && t.cfg.ServersDown != nil && t.outliers.isOutage(to) {
			t.cfg.ServersDown(portOf(to))
		}
		local.abort()
		return
	}
	a.carry(done)
}

// connect tries the clusters again and again while none can be reached, as a client's kernel repeats its SYN.
func (o *opening) connect() attempt {
	ctx, cancel := context.WithTimeout(o.t.ended, connectTimeout)
	defer cancel()
	for {
		a := o.tryAll(ctx, o.t.route(o.to))
		if a.result != resultUnreachable || o.t.leaving.Err() != nil {
			return a
		}
		select {
		case <-ctx.Done():
			return a
		case <-time.After(retryInterval):
		}
	}
}

// route returns the addresses of each cluster to try. Those that are ejected or down come last.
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
	rank := map[string]int{}
	for _, addrs := range clusters {
		switch cluster := addrs[0].Cluster; {
		case !t.isDirect(addrs[0]) && (t.poolOf(addrs).isDown() || t.v1.allDown(addrs)):
			rank[cluster] = 2
		case t.outliers.isEjected(to, cluster):
			rank[cluster] = 1
		}
	}
	slices.SortStableFunc(clusters, func(a, b []Peer) int { return cmp.Compare(rank[a[0].Cluster], rank[b[0].Cluster]) })
	return clusters
}

// isDirect reports whether a peer is reached without a link.
func (t *Tunnel) isDirect(p Peer) bool { return p.Plain || p.Cluster == t.id.Cluster }

// tryAll tries clusters until one accepts. It stops if one may have delivered something and does not answer. The result is
// resultUnreachable if none has answered.
func (o *opening) tryAll(ctx context.Context, clusters [][]Peer) attempt {
	if len(clusters) == 0 {
		o.t.log.Warn("client refused: no cluster can serve it, and `isthmus explain` says why", "service", o.to.Service, "port", o.to.Port)
		return attempt{result: resultRefused, answer: response{reason: "no cluster can serve it"}}
	}
	last, serversDown := attempt{result: resultUnreachable}, true
	for i, addrs := range clusters {
		cluster, r := addrs[0].Cluster, request{Target: o.to, lastResort: i == len(clusters)-1}
		undoAttempt := o.t.outliers.attempt(o.to, cluster)
		try := o.tryTunnel
		if o.t.isDirect(addrs[0]) {
			try = o.tryDirect
		}
		a := try(ctx, addrs, r)
		switch {
		case a.result == resultOK:
			o.t.outliers.record(o.to, cluster, connected)
			o.t.metrics.connect.WithLabelValues(o.to.Service, cluster).Observe(time.Since(o.began).Seconds())
			sent, _ := o.t.countersOf(directionOut, o.to, cluster)
			sent.Add(float64(o.early.bytes))
			return a
		case o.early.clientGone:
			return attempt{result: resultReset}
		case a.result == resultLost:
			o.t.log.Warn("connection lost: its cluster vanished, and may have delivered the request", "cluster", cluster, "service", o.to.Service)
			return a
		case a.answer.denied: // a forbidden client must not get a cluster ejected for the others, or keep it so
			undoAttempt()
			last = a
		case a.result == resultRefused:
			o.t.outliers.record(o.to, cluster, connectFailed)
			last = a
		}
		serversDown = serversDown && a.serversDown
	}
	last.serversDown = serversDown
	return last
}

// tryDirect connects to a server of the local cluster, or to a plaintext gateway.
func (o *opening) tryDirect(ctx context.Context, addrs []Peer, r request) attempt {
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
	if err := o.early.replay(remote); err != nil {
		remote.abort()
		s.release()
		return attempt{result: resultLost}
	}
	return attempt{result: resultOK, cluster: cluster, answer: s.response(), carry: func(done func()) {
		ended := o.t.metrics.begin(direction, o.to.Service, cluster)
		o.carry(remote, cluster, s.isCurrent, func(clean bool) {
			ended(clean)
			s.release()
			done()
		})
	}}
}

func (o *opening) refusedBy(cluster string, r response) attempt {
	o.t.log.Warn("connection refused by cluster", "cluster", cluster, "service", o.to.Service, "port", o.to.Port, "reason", r.reason)
	return attempt{result: resultRefused, serversDown: r.serverDown, cluster: cluster, answer: r}
}

// tryTunnel opens a stream to a cluster, on another link if the first one drains or breaks before the client's bytes have left.
func (o *opening) tryTunnel(ctx context.Context, addrs []Peer, r request) attempt {
	if !slices.Contains(o.t.cfg.Protocols, ProtoShared) {
		return o.tryV1(addrs)
	}
	p := o.t.poolOf(addrs)
	for range maxLinks + 1 {
		l, err := p.acquire(ctx, o.began)
		switch {
		case errors.Is(err, errProtocol1):
			return o.tryV1(addrs)
		case refusesCertificate(err):
			return attempt{result: resultRefused}
		case err != nil:
			return attempt{result: resultUnreachable}
		}
		remote, answer, err := o.openStream(ctx, l.session, r)
		if err == nil && answer.status == accepted {
			return attempt{result: resultOK, cluster: l.peer.Cluster, answer: answer, carry: func(done func()) {
				o.carry(remote, l.peer.Cluster, nil, func(bool) {
					p.release(l)
					done()
				})
			}}
		}
		if err != nil || answer.status == draining {
			p.drain(l)
		}
		p.release(l)
		switch {
		case err == nil && answer.status != draining:
			return o.refusedBy(l.peer.Cluster, answer)
		case err != nil && o.early.bytes > 0 && !o.to.UDP && !errors.Is(err, errNotSent): // datagrams may arrive twice
			return attempt{result: resultLost}
		case errors.Is(err, errOverdue) && p.isDown(), o.early.clientGone, ctx.Err() != nil:
			return attempt{result: resultUnreachable}
		}
	}
	return attempt{result: resultUnreachable}
}

var (
	errNotSent = errors.New("the link broke before the request was sent")
	errOverdue = errors.New("the link has stopped answering")
)

// openStream sends a request and the client's first bytes, and waits for the response.
func (o *opening) openStream(ctx context.Context, s *session, r request) (streamSide, response, error) {
	opening, cancel := context.WithTimeout(ctx, failoverTimeout)
	stream, err := s.open(opening)
	cancel()
	if err != nil {
		return streamSide{}, response{}, errNotSent
	}
	remote := streamSide{stream}
	remote.limitSend(time.Now().Add(connectTimeout))
	var answer response
	if _, err = stream.Write(append(r.frame(), o.early.frames...)); err == nil {
		stop := o.early.forward(o.conn, o.local, stream, remote.abort)
		answer, err = s.awaitResponse(ctx, remote, r.lastResort)
		if err != nil || answer.status != accepted {
			remote.abort() // before stop, which may wait for a write
		}
		stop()
	} else {
		remote.abort()
	}
	remote.limitSend(time.Time{})
	return remote, answer, err
}

// awaitResponse waits for as long as the link is alive. If another cluster is left to try, it gives up on a silent link.
func (s *session) awaitResponse(ctx context.Context, remote streamSide, lastResort bool) (response, error) {
	defer func() { _ = remote.stream.SetReadDeadline(time.Time{}) }()
	for {
		wait := heartbeat
		if !lastResort {
			wait = min(wait, failoverTimeout-s.silence())
		}
		if wait <= 0 || ctx.Err() != nil {
			return response{}, errOverdue
		}
		_ = remote.stream.SetReadDeadline(time.Now().Add(wait))
		if _, err := remote.stream.Read(nil); !errors.Is(err, yamux.ErrTimeout) { // it waits for bytes, and takes none
			return readMessage(remote, parseResponse)
		}
	}
}

// carry starts an accepted connection, and tells the outlier detection how it went.
func (o *opening) carry(remote side, cluster string, isServerCurrent func() bool, done func(clean bool)) {
	t, hasSent := o.t, o.early.bytes > 0
	o.early.frames = nil
	var judged atomic.Bool
	r := &bridge{local: o.local, remote: remote, to: o.to, cluster: cluster}
	to := &r.to // each closure would keep a copy for as long as the connection is open
	r.onReply = func() {
		judged.Store(true)
		t.outliers.record(*to, r.cluster, replied)
	}
	// A client that neither sends nor waits has only checked the port. A datagram needs no reply.
	judge := func() {
		if (r.remoteFirst.Load() || !to.UDP && (hasSent || r.chunks.Load() > 0)) && !judged.Swap(true) {
			t.outliers.record(*to, r.cluster, unanswered)
		}
	}
	r.onLocalEnd = func() {
		if !judged.Load() { // a server that hangs does not close its side either. A late reply still clears the cluster
			time.AfterFunc(replyGrace, judge)
		}
	}
	if to.UDP {
		r.isCurrent = func() bool {
			routed := slices.ContainsFunc(t.cfg.Router.Route(*to, to.Client.Addr()), func(p Peer) bool { return p.Cluster == cluster })
			return routed && (isServerCurrent == nil || isServerCurrent())
		}
	}
	t.carry(r, directionOut, client{addr: to.Client.Addr()}, func(clean bool) {
		judge()
		done(clean)
	})
}
