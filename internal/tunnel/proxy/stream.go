package proxy

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
	"github.com/isthmus-dns/isthmus/internal/tunnel/linkv1"
)

// replyGrace is how long after a client's end a connection without a reply counts as failed.
const replyGrace = time.Second

// Stream is a connection or flow that a server has accepted.
type Stream struct {
	t *Tunnel
	record
	path
	hasSent     bool // early data
	releaseSlot func()
}

// path is how a stream reaches its server.
type path struct {
	remote    link.Side        // a stream of a shared link, or a socket
	release   func(clean bool) // frees it
	isCurrent func() bool      // see server
	v1        *linkv1.Link     // instead of all that, in protocol 1
}

// Cluster returns the cluster that serves the stream.
func (s *Stream) Cluster() string { return s.serverCluster }

func (s *Stream) end() {
	s.t.recordEnd(&s.record)
	s.releaseSlot()
}

// track returns the stream's bridge, which tells the outlier detection how it goes. untrack ends the stream.
func (s *Stream) track(local link.Side) (_ *bridge, untrack func(clean bool)) {
	var judged atomic.Bool
	r := &bridge{local: local, remote: s.remote, to: s.to, cluster: s.serverCluster}
	t, to := s.t, &r.to.Target // each closure would keep a copy for as long as the connection is open
	r.onReply = func() {
		judged.Store(true)
		t.outliers.record(*to, r.cluster, replied)
	}
	// A client that neither sends nor waits has only checked the port. A datagram needs no reply.
	judge := func() {
		if (r.remoteFirst.Load() || !to.UDP && (s.hasSent || r.chunks.Load() > 0)) && !judged.Swap(true) {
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
			routed := slices.ContainsFunc(t.cfg.Router.Route(*to, to.Client.Addr()), func(p Peer) bool { return p.Cluster == r.cluster })
			return routed && (s.isCurrent == nil || s.isCurrent())
		}
	}
	return r, t.track(r, directionOut, client{addr: to.Client.Addr()}, func(clean bool) {
		judge()
		s.release(clean)
		s.end()
	})
}
