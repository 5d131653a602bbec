package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/wire"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// TestStoredSnapshot restores the snapshots of an agent in west. That of 335541a has no access state, import rules as JSON,
// features or tenures. That of c04442a2 has the placeholders of that build in the records of east, and that of 4da71871 has none.
// That of 4ac721a3 is signed with P-384 keys, and east has withdrawn s08 to s19.
func TestStoredSnapshot(t *testing.T) {
	fixture.Each(t, []string{"335541a", "aef98fb5", "c04442a2", "4da71871", "4ac721a3"}, func(t *testing.T, f fixture.Fixture) {
		table, identity := discovery.NewTable(), f.Identity("west-agent")
		s, err := New(Config{Watchers: []string{"unused:7946"}, Identity: identity, Table: table, SnapshotDir: f.Dir})
		require.NoError(t, err)

		require.NoError(t, s.Restore())
		require.True(t, table.Complete())

		// The import rules deny lab, south is retired, and stranger has never joined.
		type membership struct{ IsMember, IsRetired bool }
		members := map[string]membership{}
		for _, cluster := range []string{"east", "lab", "south", "stranger"} {
			members[cluster] = membership{s.IsMember(cluster), s.Retired(cluster)}
		}
		f.RequireContent("table", map[string]any{
			"Table": fixture.Table(table), "Viewer": s.View(), "Import": s.store.Import(), "Members": members,
			"Forget":      time.Duration(s.forgetAfter.Load()).String(),
			"VirtualIPs":  s.Gateways().Virtual,
			"TunnelPorts": s.Gateways().Ports,
			"Revocations": fmt.Sprint(identity.Ledger().Revocations()),
		})

		// A cluster that has east's uid, but another instance, is a twin only if the stored records name their instance.
		head := s.store.Head("east")
		other := discovery.Incarnation{UID: head.Uid, Instance: "other"}
		namesInstance := f.Commit != "335541a" && f.Commit != "aef98fb5"
		require.Equal(t, namesInstance, table.IncarnationOf("east").Contradicts(other))
		require.Equal(t, !namesInstance, store.ClusterID{UID: other.UID, Instance: other.Instance}.Owns(head))
		require.Equal(t, !namesInstance, store.SameCluster(head.Head, &wire.Head{Uid: other.UID, Instance: other.Instance, Tenure: 1}))
	})
}
