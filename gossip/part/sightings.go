package part

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/model/sighting"
)

// SightingsKey is the key of what a cluster sees of the ingresses of published hosts. Older releases relay the item unread.
const SightingsKey = "o"

// EncodeSightings returns the record of a report.
func EncodeSightings(report sighting.Report) ([]byte, error) {
	toWire := func(id sighting.HostID) uint64 { return uint64(id) }

	var w wire.Sightings
	for _, key := range slices.SortedFunc(maps.Keys(report), sighting.Key.Compare) {
		if n := len(w.Clusters); n == 0 || w.Clusters[n-1].Cluster != key.Cluster {
			w.Clusters = append(w.Clusters, &wire.ClusterSightings{Cluster: key.Cluster})
		}

		of, s := w.Clusters[len(w.Clusters)-1], report[key]
		of.Sightings = append(of.Sightings, &wire.Sighting{
			Addr: key.Address.Addr().AsSlice(), Port: uint32(key.Address.Port()), Check: uint32(key.Check),
			Reach: uint32(s.Reach), InDoubt: s.IsInDoubt, WasReached: s.WasReached,
			Erring: convert(s.Erring, toWire), Failing: convert(s.Failing, toWire), Partial: s.IsPartial,
		})
	}
	return deterministic.Marshal(&w)
}

// decodeSightings is the inverse of EncodeSightings, and validates the report.
func decodeSightings(value []byte) (sighting.Report, error) {
	var w wire.Sightings
	if err := proto.Unmarshal(value, &w); err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	fromWire := func(id uint64) sighting.HostID { return sighting.HostID(id) }

	d, report := &decoder{}, sighting.Report{}
	for _, of := range w.Clusters {
		if err := discovery.ValidLabel(of.GetCluster()); err != nil {
			return nil, fmt.Errorf("sightings: the cluster %.80q %w", of.GetCluster(), err)
		}
		for _, s := range of.GetSightings() {
			if s.GetReach() > uint32(sighting.Unreached) || s.GetCheck() > uint32(discovery.CheckHTTP) { // of a later release
				continue
			}
			address := netip.AddrPortFrom(d.addr(s.GetAddr()), d.port(s.GetPort()))
			report[sighting.Key{Cluster: of.GetCluster(), Address: address, Check: uint8(s.GetCheck())}] = sighting.Sighting{
				Reach: sighting.Reach(s.GetReach()), IsInDoubt: s.GetInDoubt(), WasReached: s.GetWasReached(),
				Erring: convert(s.GetErring(), fromWire), Failing: convert(s.GetFailing(), fromWire), IsPartial: s.GetPartial(),
			}
		}
	}
	return report, cmp.Or(d.err, report.Validate())
}
