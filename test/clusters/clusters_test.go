package clusters

import (
	"testing"
)

// TestClusters installs the product once for all its subtests.
func TestClusters(t *testing.T) {
	f := start(t, "1.10.1", "1.15.0", "1.12.1")
	if f.rig != "" && !f.kept {
		f.nodeLocalDNS(t)
	}
	f.install(t)
	for _, c := range f.clusters {
		f.mark(t, c)
	}
	f.awaitConverged(t, f.began)
	f.logDuration(t, "every Pod gets correct answers")
	for _, tt := range []struct {
		name string
		test func(*testing.T, *fleet)
	}{
		{"Curl", testCurl},
		{"GatewayAPI", testGatewayAPI},
		{"Restricted", testRestricted},
		{"Permissions", testPermissions},
		{"Reach", testReach},
		{"Faults", testFaults},
		{"Uninstall", testUninstall},
	} {
		t.Run(tt.name, func(t *testing.T) { tt.test(t, f) })
		f.logDuration(t, tt.name)
	}
}
