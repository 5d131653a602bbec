package part_test

import (
	"fmt"
	"math"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/test/lib/parttest"
)

// longReport has so many sightings, each as long as it can be.
func longReport(n int) discovery.SightingReport {
	report := discovery.SightingReport{}
	for i := range n {
		address := netip.AddrPortFrom(netip.MustParseAddr("2001:db8::1"), uint16(math.MaxUint16-i))
		key := discovery.SightingsKey{
			Cluster: fmt.Sprintf("c%062d", i%discovery.MaxSightedClusters), Address: address, Check: uint8(discovery.CheckHTTP),
		}
		erring := []discovery.HostID{math.MaxUint64}
		report[key] = discovery.Sighting{Reach: discovery.Unreached, IsInDoubt: true, WasReached: true, Erring: erring, IsPartial: true}
	}
	return report
}

func sightingsItem(t testing.TB, report discovery.SightingReport) []part.Item {
	value, err := part.EncodeSightings(report)
	require.NoError(t, err)
	return []part.Item{{Key: part.SightingsKey, Value: value}}
}

func TestSightingsRecord(t *testing.T) {
	want := longReport(discovery.MaxSightings)
	items := sightingsItem(t, want)
	require.LessOrEqual(t, len(items[0].Value), 16<<10, "peers do not decode a longer item")

	p := parttest.Records(t, parttest.Service("web", 1)).With(items, nil)
	require.Equal(t, 1, p.Services())
	with := part.Everything("east", p)
	require.Equal(t, want, with.Since(part.Everything("east", part.Empty), ignore).Sightings)

	for name, next := range map[string]*part.Part{
		"removed":  p.With(nil, []string{part.SightingsKey}),
		"too long": p.With(sightingsItem(t, longReport(discovery.MaxSightings+1)), nil),
	} {
		require.Equal(t, discovery.SightingReport{}, part.Everything("east", next).Since(with, ignore).Sightings, name)
	}
}

func FuzzSightingsRecord(f *testing.F) {
	f.Add(sightingsItem(f, longReport(3))[0].Value)
	f.Fuzz(func(t *testing.T, value []byte) {
		p := part.Empty.With([]part.Item{{Key: part.SightingsKey, Value: value}}, nil)
		require.NoError(t, part.Everything("east", p).Since(part.Everything("east", part.Empty), ignore).Sightings.Validate())
	})
}
