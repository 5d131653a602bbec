package replica

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/fixture"
)

// recordsConfigMap is the ConfigMap isthmus-records as a read-only Archive.
type recordsConfigMap struct {
	Archive    `json:"-"`
	BinaryData map[string][]byte `json:"binaryData"`
}

func (c recordsConfigMap) LoadParts(context.Context) (map[string][]byte, error) {
	return c.BinaryData, nil
}

// TestStoredRecords restores the archive of a watcher in west. The records of east have the placeholders of c04442a2 for narrow
// client rules, tunnelled services and drained endpoints. 335541a has signed those of north. The records of 4da71871 have no
// placeholders, and also have audit mode and a failover delay.
func TestStoredRecords(t *testing.T) {
	fixture.Each(t, []string{"c04442a2", "4da71871"}, func(t *testing.T, f fixture.Fixture) {
		var archive recordsConfigMap
		f.Decode("isthmus-records.yaml", &archive)

		table := discovery.NewTable()
		r, err := New(Config{Member: "w0.west", Identity: f.Identity("west-watcher"), Table: table})
		require.NoError(t, err)
		r.ArchiveIn(archive)

		require.True(t, r.restoreArchive(t.Context(), []string{"east", "north", "partner"}))
		f.RequireContent("isthmus-records", fixture.Table(table))
	})
}
