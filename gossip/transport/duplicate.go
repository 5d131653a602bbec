package transport

import (
	"context"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
)

// checkDuplicate records which process has sent an accepted hello. If another one uses the same name, it returns a notice
// for the reply: packets reach only one of the two, so they may never hear of each other.
func (t *Transport) checkDuplicate(c *conn, h hello) (notice string) {
	t.duplicates.Observe(h.process(), c.remoteIP())
	notice = t.duplicates.NoticeFor(h.from)
	if notice != "" {
		t.log.Warn("two watchers have the same name: stop one of them", "member", h.from, "from", c.remoteIP().String())
	}
	return notice
}

// sendHellosWhileIgnored sends a hello to a remote watcher whenever none has sent a packet for WriteTimeout although a
// connection is open, until ctx ends. That happens when the packets for us go to another process with our name. The hello shows
// the peer that we are still alive, and its reply has the notice.
func (t *Transport) sendHellosWhileIgnored(ctx context.Context) {
	for backoff.Sleep(ctx, t.cfg.Limits.WriteTimeout) {
		if t.heardRemote.Swap(false) {
			continue
		}
		peer, found := t.anyConnectedRemote()
		if !found {
			continue
		}
		dialing, cancel := context.WithTimeout(ctx, t.cfg.Limits.HandshakeTimeout)
		c, _, err := t.dial(dialing, peer, kindIdentify)
		cancel()
		if err == nil { // the link reports a peer that is unreachable
			_ = c.Close()
		}
	}
}

// anyConnectedRemote returns a watcher of a remote cluster to which we have recently sent packets over an open connection.
func (t *Transport) anyConnectedRemote() (gossip.Peer, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, l := range t.links { // in random order
		l.mu.Lock()
		addr, isActive := l.addr, len(l.conns) > 0 && l.shouldDialLocked()
		l.mu.Unlock()
		if isActive && gossip.ClusterOf(name) != t.id.Cluster {
			return gossip.Peer{Name: name, Addr: addr}, true
		}
	}
	return gossip.Peer{}, false
}
