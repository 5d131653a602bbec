package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
)

// TestUpgradeUnderLoad upgrades two clusters from the previous release and rolls them back, one at a time, while Pods open 40
// connections a second through the tunnel.
func TestUpgradeUnderLoad(t *testing.T) {
	current := startTwo(t)
	west, east := current.clusters[0], current.clusters[1]
	previous := *current
	previous.program = testcluster.Previous(t).Binary()
	previousImage := current.load(t, "rig.local/isthmus:previous", previous.program)
	previous.run(t, "connect --context west --context east --image "+previousImage)
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	west.apply(t, replace(t, current.renderManifest(west, proberManifest), "NAMES", `"http://web.demo.global", "web.demo.global."`,
		"AGENT_ADDRESS", west.service(t, "isthmus", "isthmus-dns").Spec.ClusterIP))
	west.awaitRollout(t, "demo", "daemonset/ask")
	probers, err := current.probers(t.Context())
	require.NoError(t, err)
	address, err := west.exec("dig +short web.demo.global.")
	require.NoError(t, err)
	want := map[*cluster]wants{west: {"web.demo.global.": {address[:len(address)-1]}}}
	west.holdConnection(t, "web.demo.global")

	steps := readUpgradeGuide(t)
	upgrade := replace(t, steps.connect.arguments(), "registry.example.com/isthmus:NEW", current.images.product)
	downgrade := replace(t, steps.downgrade.arguments(), "registry.example.com/isthmus:OLD", previousImage)
	for _, step := range []struct {
		name, line string
		by         *operator
		says       string
	}{
		{"upgrade", upgrade, current, "terminating tunnel Pods have "},
		{"rollback", downgrade, &previous, "Connected in "},
	} {
		begin := time.Now()
		for _, c := range current.clusters {
			require.Contains(t, step.by.run(t, replace(t, step.line, "west", c.name)), step.says)
		}
		time.Sleep(20 * time.Second) // until the old Pods have stopped accepting
		sum := current.tallyResults(t, probers, begin, time.Now(), want, nil, time.Time{})
		t.Logf("%s: %d of %d connections lost; %d of %d answers lost", step.name, sum.tunnel.lost, sum.tunnel.made, sum.lost, sum.queries)
		require.Greater(t, sum.tunnel.made, 500)
		require.Zero(t, sum.tunnel.lost+sum.wrong, sum.examples)
		current.logDuration(t, step.name)
	}
}
