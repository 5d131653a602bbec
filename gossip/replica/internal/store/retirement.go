package store

import (
	"cmp"
	"slices"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

// `isthmus retire` frees a cluster's name by announcing a retirement: a head without records, under a far higher epoch.
// Leaders otherwise take their epochs from the clock, so an epoch consists of two components:
//
//	epoch = Unix time in milliseconds + number of retirements * RetireStep

// RetireStep is what a retirement adds to the epoch. It equals 34 years, so watchers that have missed the retirement
// stay below it. part.MaxEpoch allows four million retirements.
const RetireStep = 1 << 40

// RetirementBetween reports whether a name was retired between two of its epochs. The clock alone would need 17 years
// to raise an epoch by half a step.
func RetirementBetween(earlier, later uint64) bool { return later > earlier+RetireStep/2 }

// clockOf returns the time component of an epoch, which wraps around every 34 years.
func clockOf(epoch uint64) uint64 { return epoch % RetireStep }

// inClockOrder reports whether the time component of first is not after that of second. Like serial numbers (RFC 1982),
// they are in order if the distance from first to second is less than half of the range.
func inClockOrder(first, second uint64) bool { return clockOf(second-first) < RetireStep/2 }

// Retired reports whether a cluster was retired and has not come back.
func (s *Store) Retired(cluster string) bool {
	h := s.Head(cluster)
	return h != nil && h.Retired
}

// Retirements returns the heads of the retired remote clusters, the latest first.
func (s *Store) Retirements() (out []*part.Head) {
	for name, c := range s.clusters.Range {
		if h := c.state.Load().head; h != nil && h.Retired && !s.isLocal(name) {
			out = append(out, h)
		}
	}

	slices.SortFunc(out, func(a, b *part.Head) int {
		return cmp.Or(cmp.Compare(clockOf(b.Epoch), clockOf(a.Epoch)), strings.Compare(a.Cluster, b.Cluster))
	})
	return out
}
