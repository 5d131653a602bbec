package exchange

import (
	"slices"

	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/wire"
)

// This file replicates the ledger.
//
// The watcher that gets a revocation from `isthmus revoke` sends it to all its peers. Each watcher forwards what is new
// to it, because the first watcher may not reach all others. Version comparisons carry a hash of the ledger, which
// reveals what is still missing.

const (
	// ledgerFanout is how many random remote watchers get a new record, besides the local cluster's other watchers.
	ledgerFanout = 3
	// ledgerRecordsPerSecond and ledgerRecordBurst bound the records that are verified or sent for one cluster: about 1 ms
	// each with P-384. The burst admits a full ledger.
	ledgerRecordsPerSecond, ledgerRecordBurst = 100, 4000
)

// mergeLedger adds a peer's records to our ledger, and forwards the new ones.
func (x *Exchange) mergeLedger(sender string, records []string) {
	added, err := x.Store.Identity.Ledger().Add(x.withinLedgerLimit(sender, records)...)
	if err != nil { // normal while clusters trust different CAs
		x.Store.Log.Debug("record not accepted", "peer", sender, "error", err)
	}
	if len(added) == 0 {
		return
	}

	siblings, others := x.siblingsAndOnePerCluster(x.peers())
	others = others[:min(len(others), ledgerFanout)]
	x.sendLedgerRecords(slices.Concat(siblings, others, x.sessions.peers()), added)
}

// ledgerHash returns the hash of our ledger, for the optional field of a comparison.
func (x *Exchange) ledgerHash() *uint64 { return new(x.Store.Identity.Ledger().Hash()) }

// compareLedger sends our ledger to a peer whose hash differs. theirHash is nil if the peer has sent none.
func (x *Exchange) compareLedger(sender string, theirHash *uint64) {
	if ours := x.Store.Identity.Ledger(); theirHash != nil && *theirHash != ours.Hash() {
		x.sendLedgerRecords([]rpc.Peer{{Name: sender}}, x.withinLedgerLimit(sender, ours.Records()))
	}
}

// withinLedgerLimit returns as many of the records as the rate limit of a member's cluster allows, and counts them against it.
func (x *Exchange) withinLedgerLimit(member string, records []string) []string {
	for i := range records {
		if !x.ledgerLimiter.Allow(clusterOf(member)) {
			return records[:i]
		}
	}
	return records
}

// sendLedgerRecords sends records in as many messages as they need.
func (x *Exchange) sendLedgerRecords(to []rpc.Peer, records []string) {
	if len(records) == 0 {
		return
	}

	msg := marshal(&wire.Message{Body: &wire.Message_Records{Records: &wire.Records{Records: records}}})
	if half := len(records) / 2; len(msg) > maxMessage && half > 0 {
		x.sendLedgerRecords(to, records[:half])
		x.sendLedgerRecords(to, records[half:])
		return
	}
	x.send(to, msg)
}
