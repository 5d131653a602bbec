package exchange

import (
	"slices"

	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// The watcher that gets a revocation from `isthmus revoke` sends it to all its peers. Each watcher forwards what is new
// to it, for those that the first one cannot reach. What is still missing shows when two watchers compare their versions.

const (
	// recordFanout is how many random peers, besides siblings, a watcher passes a new record on to.
	recordFanout = 3
	// recordsPerSecond and recordBurst bound the records that are verified or sent for one cluster: 0.1 ms each. A full
	// ledger goes at once.
	recordsPerSecond, recordBurst = 100, 4000
)

// mergeRecords merges a peer's records, and forwards the new ones.
func (x *Exchange) mergeRecords(sender string, records []string) {
	added, err := x.Store.Identity.Ledger().Add(x.limitRecords(sender, records)...)
	if err != nil { // normal while clusters trust different CAs
		x.Store.Log.Debug("record not accepted", "peer", sender, "error", err)
	}
	if len(added) > 0 {
		siblings, others := x.onePeerPerCluster(x.peers())
		x.sendRecords(slices.Concat(siblings, others[:min(len(others), recordFanout)], x.sessions.peers()), added)
	}
}

// compareRecords sends our records to a peer that has different ones.
func (x *Exchange) compareRecords(sender string, theirs *uint64) {
	if l := x.Store.Identity.Ledger(); theirs != nil && *theirs != l.Hash() {
		x.sendRecords([]rpc.Peer{{Name: sender}}, x.limitRecords(sender, l.Records()))
	}
}

// limitRecords returns as many records as a member's cluster may cause work for.
func (x *Exchange) limitRecords(member string, records []string) []string {
	for i := range records {
		if !x.recordLimiter.Allow(clusterOf(member)) {
			return records[:i]
		}
	}
	return records
}

// sendRecords sends as many messages as the records need.
func (x *Exchange) sendRecords(to []rpc.Peer, records []string) {
	msg := marshal(&wire.Message{Body: &wire.Message_Records{Records: &wire.Records{Records: records}}})
	if half := len(records) / 2; len(msg) > maxMessage && half > 0 {
		x.sendRecords(to, records[:half])
		x.sendRecords(to, records[half:])
	} else if len(records) > 0 {
		x.send(to, msg)
	}
}

// Disconnect closes the connections on which we pull, and the sessions with relays that are no longer trusted. The next pull
// verifies its peer again.
func (x *Exchange) Disconnect() {
	x.closeConnsExcept(nil)
	x.sessions.each(func(s *session) {
		if s.tls != nil {
			if err := x.Store.Identity.Trusts(*s.tls); err != nil {
				s.end(err)
			}
		}
	})
}
