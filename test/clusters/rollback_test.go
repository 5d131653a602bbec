package clusters

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	testcluster "github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/need"
)

// TestUpgradeUnderLoad upgrades two clusters from the previous release and rolls them back, one at a time, while Pods open 40
// connections a second through the tunnel.
func TestUpgradeUnderLoad(t *testing.T) {
	current := startTwo(t)
	previous := *current
	previous.program = testcluster.Previous(t).Binary()
	previousImage := current.load(t, "rig.local/isthmus:previous", previous.program)
	previous.run(t, "connect --context west --context east --image "+previousImage)
	requireNoLoss := current.startUpgradeLoad(t)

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
		requireNoLoss(step.name, func(c *cluster) {
			require.Contains(t, step.by.run(t, replace(t, step.line, "west", c.name)), step.says)
		})
	}
}

// TestHelmUpgradeUnderLoad is TestUpgradeUnderLoad for releases that the previous chart has installed with its defaults.
func TestHelmUpgradeUnderLoad(t *testing.T) {
	s := shop{operator: startTwo(t)}
	previous := testcluster.Previous(t)
	repository, tag, _ := strings.Cut(s.load(t, "rig.local/isthmus:previous", previous.Binary()), ":")
	s.load(t, "rig.local/isthmus:next", s.program)
	values := fmt.Sprintf("{clusterset: prod, image: {repository: %q, tag: %q}, dnsForwarding: {enabled: true}}", repository, tag)
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "values.yaml"), []byte(values), 0o600))

	s.run(t, "pki init --clusterset prod")
	join := ""
	for _, c := range s.clusters {
		c.useHelm(t, filepath.Join(need.Path(t, "ISTHMUS_DEPLOY_TOOLS", "deploy-tools"), "helm"))
		s.installChart(t, c, filepath.Join(previous.Source, "deploy"), "isthmus", "isthmus", join)
		join = "--set 'gossip.join={" + c.awaitBalancerAddress(t, "isthmus", "isthmus-gossip") + ":7946}'"
		c.kubectl(t, "-n isthmus wait --for=condition=Available deployment --all --timeout=4m")
		c.restartCoreDNS(t) // a Pod that has not reloaded yet would give wrong answers during the upgrade
		c.awaitRollout(t, "kube-system", "deployment/coredns")
	}
	requireNoLoss := s.startUpgradeLoad(t)

	requireNoLoss("upgrade", func(c *cluster) {
		s.runIn(t, c, "cd ../..\n"+replace(t, readUpgradeGuide(t).helm.script, "west", c.name, "NEW", "next"))
		c.awaitIsthmus(t)
	})
	requireNoLoss("rollback", func(c *cluster) {
		s.runIn(t, c, "helm rollback isthmus -n isthmus")
		c.awaitIsthmus(t)
	})
}

// startUpgradeLoad exports east's Service, and has Pods in west use it. The result changes each cluster in turn, and checks that they
// have lost nothing.
func (o *operator) startUpgradeLoad(t *testing.T) (requireNoLoss func(step string, change func(*cluster))) {
	west, east := o.clusters[0], o.clusters[1]
	east.kubectl(t, "-n demo annotate service web isthmus.dev/export=true")
	west.awaitCurl(t, "http://web.demo.global", "Name: east")
	west.apply(t, replace(t, o.renderManifest(west, proberManifest), "NAMES", `"http://web.demo.global", "web.demo.global."`,
		"AGENT_ADDRESS", west.service(t, "isthmus", "isthmus-dns").Spec.ClusterIP))
	west.awaitRollout(t, "demo", "daemonset/ask")
	probers, err := o.probers(t.Context())
	require.NoError(t, err)
	address, err := west.exec("dig +short web.demo.global.")
	require.NoError(t, err)
	want := map[*cluster]wants{west: {"web.demo.global.": {address[:len(address)-1]}}}
	west.holdConnection(t, "web.demo.global")

	return func(step string, change func(*cluster)) {
		begin := time.Now()
		for _, c := range o.clusters {
			change(c)
		}
		time.Sleep(20 * time.Second) // until the old Pods have stopped accepting

		sum := o.tallyResults(t, probers, begin, time.Now(), want, nil, time.Time{})
		t.Logf("%s: %d of %d connections lost; %d of %d answers lost", step, sum.tunnel.lost, sum.tunnel.made, sum.lost, sum.queries)
		require.Greater(t, sum.tunnel.made, 500)
		require.Zero(t, sum.tunnel.lost+sum.wrong, sum.examples)
		o.logDuration(t, step)
	}
}
