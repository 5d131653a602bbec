package install

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/install/kubeclient"
)

func TestRebuiltClusterWarnsOfLostValues(t *testing.T) {
	var out strings.Builder
	c := &cluster{Cluster: kubeclient.Cluster{Name: "west"}}
	f := &fleet{Options: Options{Out: &out}, clusters: []*cluster{c}}

	f.reportRebuilt(c)
	require.Contains(t, out.String(), "west: cluster was rebuilt")
	require.Contains(t, out.String(),
		"west: Warning: its old chart values, such as security.defaultClients and import.owners, are not restored")
}
