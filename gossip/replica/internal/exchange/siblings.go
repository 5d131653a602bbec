package exchange

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// A starting watcher that cannot reach a relay does not know whether the relay is down or its own settings are wrong. Its siblings do.

// siblingRelayTTL is how long a sibling's relays count after it has lost them all, so that a relay's restart does not release a
// wrong rollout.
const siblingRelayTTL = 30 * time.Second

// siblingReplyTime is how long a sibling may take to reply: five requests, a second apart. Older versions never do.
const siblingReplyTime, siblingRequestInterval = 4500 * time.Millisecond, time.Second

// siblingRelays are the replies to RelayCheck.
type siblingRelays struct {
	mu      sync.Mutex
	replies map[string]siblingReply // by member
}

type siblingReply struct {
	relays  []string
	at      time.Time
	pending bool          // there is no reply yet, and at is when it was last requested
	awaited time.Duration // while it is pending
}

// BetterSibling returns a sibling that reaches a relay that this watcher does not, while one of its own is unreachable. Otherwise it
// returns "". Each call requests the replies for the next one, so the first calls return any sibling.
func (x *Exchange) BetterSibling() (member string) {
	failed := x.RelayErrors()
	if len(failed) == 0 {
		return ""
	}
	siblings, _ := x.onePeerPerCluster(x.peers())
	x.send(siblings, relayCheckMessage(&wire.RelayCheck{Relays: x.Via}))
	attached := x.attachedRelays()
	// Older versions do not reply. They become ready without a relay, as soon as the local cluster is published.
	presumeBetter := len(attached) == 0 && x.Store.Head(x.cluster) != nil
	x.siblings.mu.Lock()
	defer x.siblings.mu.Unlock()
	maps.DeleteFunc(x.siblings.replies, func(name string, _ siblingReply) bool {
		return !slices.ContainsFunc(siblings, func(p rpc.Peer) bool { return p.Name == name })
	})
	for _, sibling := range siblings {
		reply, asked := x.siblings.replies[sibling.Name]
		if !asked {
			reply = siblingReply{at: time.Now(), pending: true}
		}
		if reply.pending {
			reply.awaited += min(time.Since(reply.at), siblingRequestInterval) // for the rest, this process was suspended
			reply.at = time.Now()
			x.siblings.replies[sibling.Name] = reply
		}
		mayBeBetter := reply.pending && (presumeBetter || reply.awaited < siblingReplyTime)
		if mayBeBetter || slices.ContainsFunc(reply.relays, func(relay string) bool { return !slices.Contains(attached, relay) }) {
			member = max(member, sibling.Name) // the same one each time
		}
	}
	return member
}

func (x *Exchange) attachedRelays() []string {
	failed := x.RelayErrors()
	return slices.DeleteFunc(slices.Clone(x.Via), func(relay string) bool { _, ok := failed[relay]; return ok })
}

func relayCheckMessage(c *wire.RelayCheck) []byte {
	return marshal(&wire.Message{Body: &wire.Message_RelayCheck{RelayCheck: c}})
}

func (x *Exchange) handleRelayCheck(sender string, c *wire.RelayCheck) {
	peers := x.peers()
	i := slices.IndexFunc(peers, func(p rpc.Peer) bool { return p.Name == sender && p.Cluster == x.cluster })
	if i < 0 || len(c.GetRelays()) > discovery.MaxRelays {
		return
	}
	if c.GetReply() {
		x.siblings.record(sender, c.GetRelays())
		return
	}
	reply := &wire.RelayCheck{Reply: true}
	switch {
	case x.Ready == nil || !x.Ready(): // or two starting watchers could wait for each other
	case len(x.Via) > 0:
		reply.Relays = x.attachedRelays()
	default: // the cluster is becoming private
		reply.Relays = slices.DeleteFunc(c.GetRelays(), func(relay string) bool {
			return !slices.ContainsFunc(peers, func(p rpc.Peer) bool { return p.Cluster == relay })
		})
	}
	x.send(peers[i:i+1], relayCheckMessage(reply))
}

func (s *siblingRelays) record(member string, relays []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.replies[member]; len(relays) > 0 || len(last.relays) == 0 || time.Since(last.at) > siblingRelayTTL {
		s.replies[member] = siblingReply{relays: relays, at: time.Now()}
	}
}
