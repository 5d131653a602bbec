package exchange

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/gossip/part"
)

func TestSyncFindingForNewerFormat(t *testing.T) {
	got := syncFinding("east", fmt.Errorf("cluster east: %w", part.ErrLayout))
	require.Equal(t, "the services of east are missing or out of date: they use the format of a newer version", got.Text)
	require.Equal(t, "upgrade this cluster", got.Remedy)
}
