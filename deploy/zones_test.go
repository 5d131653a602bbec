//go:build integration

package deploy_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestMCSZone checks that agents serve clusterset.local by the MCS rules even before it is forwarded to them, and that
// installations that list the zone without `mcs` keep their names.
func TestMCSZone(t *testing.T) {
	for _, tt := range []struct {
		values []string
		zones  string
		want   bool
	}{
		{nil, "global", true},
		{[]string{"mcs=true"}, "global", true},
		{[]string{"agent.zones={global.example.com}"}, "global.example.com", true},
		{[]string{"agent.zones={global,Clusterset.local.}"}, "global Clusterset.local.", false},
		{[]string{"agent.zones={global,clusterset.local}", "mcs=true"}, "global clusterset.local", true},
	} {
		t.Run(strings.Join(tt.values, " "), func(t *testing.T) {
			corefile := mountedConfigs(t, rendered(t, tt.values...))["Corefile"]
			require.Contains(t, corefile, "isthmus "+tt.zones+" {\n")
			require.Equal(t, tt.want, strings.Contains(corefile, "        mcs clusterset.local\n    }\n"))
		})
	}
	require.Contains(t, mountedConfigs(t, kustomize(t, "base"))["Corefile"], "mcs clusterset.local\n")
	require.Equal(t, "agents.example\n", mountedConfigs(t, rendered(t, "mcs=true", "agent.corefile=agents.example"))["Corefile"])
}
