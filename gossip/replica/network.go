package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/isthmus-dns/isthmus/discovery/finding"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/exchange"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/trust"
)

// This file connects the replica to the gossip layer, and reports problems with its connections.

// ALPN is the protocol name that distinguishes gRPC from gossip on a watcher's port.
const ALPN = rpc.ALPN

type (
	// Peer is another watcher of the clusterset.
	Peer = rpc.Peer
	// Dialer connects to a peer. It must give up when ctx ends.
	Dialer = rpc.Dialer
	// Network is the gossip layer, which in a watcher is a gossip.Pool. Its methods must not block, and may be called before
	// the gossip layer runs.
	Network = exchange.Network
	// Failure is a problem with connections between the local cluster and a remote one.
	Failure = exchange.Failure
)

// Attach sets the network. Without one, the replica has no peers.
func (r *Replica) Attach(n Network) { r.exchange.SetNetwork(n) }

// HandleMessage handles a message that the gossip layer has received. The sender may only have forwarded it.
// HandleMessage does not wait for the network, and several goroutines may call it.
func (r *Replica) HandleMessage(sender string, msg []byte) { r.exchange.HandleMessage(sender, msg) }

// PeersChanged is called by the gossip layer when members join or leave.
func (r *Replica) PeersChanged() { r.exchange.PeersChanged() }

// TellPassed notifies the other local watchers of gateway health checks that have just passed, best effort.
// targets identifies the checks. The replica does not interpret these IDs, which arrive in the others' Config.Passed.
func (r *Replica) TellPassed(targets []uint64) { r.exchange.TellPassed(targets) }

// TellLeft is TellPassed for the failed exports that clients have left after their failover delay. The IDs arrive in Config.Left.
func (r *Replica) TellLeft(exports []uint64) { r.exchange.TellLeft(exports) }

// peerDialer returns how other watchers are dialed.
func (c *Config) peerDialer() rpc.Dialer {
	if c.Dial != nil {
		return c.Dial
	}
	return rpc.NewDialer(c.Identity, c.Addresses)
}

// Sessions returns the watchers with which this one has a session: those of relays at a private cluster, and those of
// private clusters at a relay. They have no address.
func (r *Replica) Sessions() (peers []Peer) {
	for _, p := range r.exchange.SessionPeers() {
		peers = append(peers, Peer{Name: p.Name, Cluster: p.Cluster})
	}
	return peers
}

// RelayFailures returns the relays with which this watcher has no session, in the order of Config.Via.
func (r *Replica) RelayFailures() (failures []Failure) {
	all := r.exchange.RelayErrors()
	for _, relay := range r.config.Via {
		if e, ok := all[relay]; ok {
			failures = append(failures, e)
		}
	}
	return failures
}

// relayGracePeriod is how long an unreachable relay is only a note instead of a problem, provided that another relay works. It
// gives the relay time to restart a watcher.
const relayGracePeriod = 30 * time.Second

// Findings returns the problems of replication, for `isthmus status`: unreachable relays, a cluster that waits for our
// name, and records that are not published, pulled, archived or accepted.
func (r *Replica) Findings() (all []finding.Finding) {
	all = r.relayFindings()
	if instance := r.exchange.Successor(); instance != "" {
		all = append(all, finding.Finding{
			Code: finding.SuccessorWaiting, Severity: finding.Note,
			Text:   fmt.Sprintf("a second cluster (instance %q) waits for the name %s, which this one keeps", instance, r.cluster),
			Remedy: `hand the name over, or uninstall Isthmus there: see "Replace a cluster" in docs/replace-and-restore.md`,
		})
	}
	if omitted := r.omitted.Load(); omitted != nil {
		all = append(all, *omitted...)
	}

	const anyService = ""
	return slices.Concat(all, r.exchange.Findings(), r.archive.findings(), r.store.OverQuota(anyService))
}

// relayFindings returns a finding for each unreachable relay.
func (r *Replica) relayFindings() (all []finding.Finding) {
	failures, heldBy := r.RelayFailures(), r.HeldBy()
	for _, failure := range failures {
		severity, effect := finding.Problem, "The other relays carry its traffic"
		switch {
		case heldBy != "": // this watcher stays unready, because that local watcher may reach more relays
			effect = "Until then, this watcher stays unready, so that it does not replace " + heldBy
		case len(failures) == len(r.config.Via):
			effect = "Until then, no change arrives here or leaves"
		case time.Since(failure.Since) < relayGracePeriod:
			severity = finding.Note
		}

		remedy := cmp.Or(trust.HandshakeRemedy(failure.Cause), "allow outbound TCP to the relay's address, and check `via` and `proxy`")
		all = append(all, finding.Finding{
			Code: finding.RelayUnreachable, Severity: severity, Subject: finding.Subject{Object: failure.Cluster},
			Text:   fmt.Sprintf("relay %s is unreachable: %s", failure.Cluster, failure.Text),
			Remedy: remedy + ". " + effect,
		})
	}
	return all
}

// Unreachable detects that remote clusters cannot connect to the local one. To find out, the watcher regularly asks a random
// remote watcher to dial back. Unreachable returns the last failure if several in a row could not connect, and otherwise nil.
func (r *Replica) Unreachable() *Failure { return r.exchange.Unreachable() }

// Reached reports whether the last remote watcher that was asked to dial back could connect to the local cluster.
func (r *Replica) Reached() bool { return r.exchange.Reached() }
