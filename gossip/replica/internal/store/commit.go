package store

import (
	"bytes"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// Commit is how one cluster's part has changed.
type Commit struct {
	Head, Was *part.Head // Was is nil if there was none
	From, To  *part.Part
}

// Announcement returns the commit for a receiver that has the previous version. It includes the certificate chain if the signing
// key has changed, and the delta unless that exceeds maxDelta bytes.
func (c Commit) Announcement(maxDelta int) *wire.Announcement {
	a := &wire.Announcement{Head: c.Head.Signed}
	if c.Was != nil && bytes.Equal(c.Was.Signed.KeyId, c.Head.Signed.KeyId) {
		a.Head = c.Head.Bare()
	}
	if c.To.Bytes-c.From.Bytes > maxDelta {
		return a
	}
	if d := NewDelta(part.Diff(c.From, c.To)); proto.Size(d) <= maxDelta {
		for _, it := range d.Changed { // a reference would keep all items beside it in memory
			it.Key, it.Value = strings.Clone(it.Key), bytes.Clone(it.Value)
		}
		a.Delta = d
	}
	return a
}
