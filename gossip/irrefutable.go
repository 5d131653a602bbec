package gossip

import (
	"bytes"
	"math"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// A member refutes a report of its death by raising its incarnation, a counter of 32 bits, above that of the report. It
// cannot refute one with the highest incarnation, which a hostile member can send: the counter overflows to 0. Such a
// report ends when all members have forgotten it. They do so at different times, so they must not learn it again from
// each other's push/pulls.

// pushPullEntry is part of a member's entry in a push/pull: pushNodeState in memberlist's net.go.
type pushPullEntry struct {
	Incarnation uint32
	State       memberlist.NodeStateType
}

func (e pushPullEntry) isIrrefutable() bool {
	return e.State != memberlist.StateAlive && e.Incarnation == math.MaxUint32
}

// withoutIrrefutable removes the irrefutable reports from a message that our memberlist writes to a stream. If such a
// report is true, the others still learn it from packets and from their own probes.
func withoutIrrefutable(msg []byte) ([]byte, error) {
	body, isPushPull := bytes.CutPrefix(msg, []byte{typePushPull})
	if !isPushPull {
		return msg, nil
	}

	d := decoder(body)
	var header pushPullHeader
	if err := d.Decode(&header); err != nil {
		return nil, err
	}

	var kept [][]byte
	for range header.Nodes {
		start := d.NumBytesRead()
		var entry pushPullEntry
		if err := d.Decode(&entry); err != nil {
			return nil, err
		}
		if !entry.isIrrefutable() {
			kept = append(kept, body[start:d.NumBytesRead()])
		}
	}
	if len(kept) == header.Nodes {
		return msg, nil
	}

	// Nothing follows the entries, because our delegate has no state.
	header.Nodes = len(kept)
	filtered := bytes.NewBuffer([]byte{typePushPull})
	if err := codec.NewEncoder(filtered, &codec.MsgpackHandle{}).Encode(header); err != nil {
		return nil, err
	}
	for _, entry := range kept {
		filtered.Write(entry)
	}
	return filtered.Bytes(), nil
}
