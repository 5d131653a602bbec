package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

// The tunnel acknowledges a client's packets, which disables the client's own TCP timeouts and keepalives. So it detects a dead server
// or cluster in their place. If the client has somewhere else to go, the connection is reset. Otherwise the tunnel stops acknowledging:
// the connection survives the outage, unless the client's own timeouts end it.

// fifthRetransmission is when TCP's has been answered. Other links need not notice a shorter outage.
const fifthRetransmission = 7 * time.Second

// checkLiveness is called at each heartbeat.
func (t *Tunnel) checkLiveness() {
	for _, r := range t.connections.list() {
		isDead, hasAlternative := t.diagnose(r)
		switch local, _ := r.local.(*socketSide); {
		case isDead && hasAlternative:
			t.log.Warn("connections reset: their server or cluster does not answer, and another one does", "service", r.to.Service, "cluster", r.cluster)
			r.reset(accesslog.Unresponsive)
		case r.incoming:
			r.remote.(*link.Stream).SetServerSilent(isDead)
		case local != nil:
			local.mute(isDead)
		}
	}
}

// diagnose reports whether a connection's server counts as dead, and if so, whether its client has somewhere else to go.
func (t *Tunnel) diagnose(r *bridge) (isDead, hasAlternative bool) {
	if r.incoming {
		server := r.local.(*socketSide)
		isDead = server.isSilent()
		return isDead, isDead && t.hasOtherServer(r.cluster, r.to.Target, server)
	}
	if r.delivering.Load() { // the client first gets what has arrived
		return false, false
	}
	var unanswered time.Duration // by the link
	switch remote := r.remote.(type) {
	case *link.Stream:
		unanswered = remote.Unanswered()
		isDead = unanswered > 0 || remote.IsServerSilent()
	case *socketSide:
		if isDead = remote.isSilent(); isDead && r.cluster == t.id.Cluster && t.hasOtherServer(r.cluster, r.to.Target, remote) {
			return true, true
		}
	}
	return isDead, isDead && slices.ContainsFunc(t.route(r.to.Target), func(addrs []Peer) bool {
		switch {
		case addrs[0].Cluster != r.cluster: // only a later reply shows that it is not our own network that has failed
			return t.isDirect(addrs[0]) || t.links.PoolOf(addrs).Reaches(cmp.Or(unanswered, link.SilentAfter), 0)
		case unanswered >= fifthRetransmission && !t.isDirect(addrs[0]):
			// Another replica. After an outage of the path, TCP may take as long again to retransmit on the old link.
			return t.links.PoolOf(addrs).Reaches(unanswered, unanswered/2+2*link.Heartbeat)
		}
		return false
	})
}

// hasOtherServer reports whether a new connection from a cluster could get another local server.
func (t *Tunnel) hasOtherServer(cluster string, to Target, dead *socketSide) bool {
	all, err := t.servers(cluster, to)
	return err == nil && (len(all) > 1 || all[0].Addr != addrOf(dead.conn.RemoteAddr()))
}
