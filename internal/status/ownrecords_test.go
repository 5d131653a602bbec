package status

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/status/impact"
)

// TestNoOutageWithoutOwnRecords: east is out of reach, but the local tunnel may still serve the name from its last records.
func TestNoOutageWithoutOwnRecords(t *testing.T) {
	fake := newFakeState()
	fake.judges = true
	fake.table = discovery.NewTable()
	web := newService("shop", "web", 1)
	fake.table.Apply("east", discovery.Update{Whole: true, Services: []*discovery.Service{web}}, discovery.Version{Epoch: 1})
	var tracker impact.Tracker
	tracker.NoteClient("web.shop", "west")

	state := fake.show()
	require.Empty(t, tracker.Assess(state.world()).Unavailable)

	fake.table.Apply("west", discovery.Update{Whole: true, Cluster: &discovery.Cluster{Name: "west"}}, discovery.Version{Epoch: 1})
	state = fake.show()
	require.Len(t, tracker.Assess(state.world()).Unavailable, 1)
}
