package parttest

import (
	"fmt"
	"sync"
)

// Peer is replica.Peer, which tests below that package can't import.
type Peer interface {
	~struct{ Name, Cluster, Addr string }
}

// Network is a fake network that records the messages sent to its members.
type Network[P Peer] struct {
	Members []P

	mu   sync.Mutex
	sent []Sent
}

// Sent is a message and the member that it is for.
type Sent struct {
	To      string
	Message []byte
}

// Watchers returns a network of n clusters, named c000 and so on, with the given number of watchers each.
func Watchers[P Peer](n, each int) *Network[P] {
	r := &Network[P]{}
	for c := range n {
		for w := range each {
			cluster := fmt.Sprintf("c%03d", c)
			r.Members = append(r.Members, P(struct{ Name, Cluster, Addr string }{fmt.Sprintf("w%d.%s", w, cluster), cluster, ""}))
		}
	}
	return r
}

// Send implements exchange.Network.
func (n *Network[P]) Send(member string, msg []byte) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sent = append(n.sent, Sent{member, msg})
	return nil
}

// Peers implements exchange.Network.
func (n *Network[P]) Peers() []P { return n.Members }

// Take returns the messages sent since the last call.
func (n *Network[P]) Take() []Sent {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := n.sent
	n.sent = nil
	return out
}
