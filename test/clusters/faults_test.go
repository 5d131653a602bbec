package clusters

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fault is a failure that is injected while the probers run.
type fault struct {
	name        string
	rig         bool          // only the rig can do it
	short, full time.Duration // how long it lasts, where that can be chosen
	long        bool          // only at full length
	lossy       float64       // the part of all answers that may be lost

	// prepare, if set, establishes the fault's preconditions. It is not measured.
	prepare func(t *testing.T, f *fleet)
	// do injects the fault, ends it, and returns when the clusters have recovered.
	do func(t *testing.T, f *fleet, m *measurement)
}

// measurement holds the observed effects of a fault.
type measurement struct {
	fault
	lasts   time.Duration // short or full
	without []string      // nodes whose Pods don't count
	losing  []string      // nodes whose Pods may lose answers, but get no wrong ones

	vanished time.Time // when the callers' tunnel lost the cluster that it calls, if ever

	tally
	right time.Duration // from when the change could be made until the last Pod saw it
}

// faults are ordered so that none delays the next: gateways that changed state keep it for half a minute, and
// kubelets back off for as long after an API server outage. The short partition ends before three probes have failed.
var faults = []fault{
	{name: "the Pods of a service roll", do: serviceRolls},
	{name: "a service shrinks from 10 Pods to 2", prepare: tenPods, do: serviceShrinks},
	{name: "leading watchers deleted", do: leadersDeleted},
	{name: "all watchers of a cluster deleted", do: watchersDeleted},
	{name: "clusters cut apart", rig: true, short: 8 * time.Second, full: 3 * time.Minute, do: partitionClusters},
	{name: "LoadBalancer has no address, then another", short: 3 * time.Second, full: 30 * time.Second, do: balancerAddressChanges},
	{name: "everything rolls", do: rollingRestart},
	{name: "upgraded from the previous release", rig: true, long: true, prepare: installPreviousRelease, do: upgraded},
	{name: "Secrets rotated", do: secretsRotated},
	{name: "an agent crashes whenever it starts", rig: true, short: 20 * time.Second, full: 100 * time.Second, lossy: 0.01, do: agentCrashes},
	{name: "a cluster cut off, all its Pods of the product replaced", rig: true, short: 15 * time.Second, full: time.Minute, do: replacedWhileCutOff},
	{name: "node killed", rig: true, short: 20 * time.Second, full: 3 * time.Minute, do: nodeKilled},
	{name: "agents of a cluster begin, then its watchers", long: true, full: 30 * time.Second, do: agentsStartFirst},
	{name: "API servers away", rig: true, short: 20 * time.Second, full: 5 * time.Minute, do: apiServersDown},
	{name: "a cluster dies while the callers' API server is away", rig: true, short: 20 * time.Second, full: 5 * time.Minute, do: clusterDiesDuringAPIOutage},
}

// full reports whether faults last as long as they do in real life.
func full() bool { return os.Getenv(faultsEnv) != "" }

// testFaults checks that no fault causes a wrong or lost answer. Connections through the tunnel may be lost only if
// those from Pods in the server's cluster are lost too.
func testFaults(t *testing.T, f *fleet) {
	var all []*measurement
	for _, fault := range faults {
		t.Run(fault.name, func(t *testing.T) {
			if fault.rig && f.rig == "" {
				t.Skip("only the rig can do this")
			}
			m := &measurement{fault: fault, lasts: fault.short}
			if full() {
				m.lasts = fault.full
			} else if fault.long {
				t.Skip("this takes long: make e2e-faults")
			}
			all = append(all, m)
			m.run(t, f)
			assert.False(t, m.loses(), "lost answers, such as:\n%s", strings.Join(m.examples, "\n"))
		})
	}
	fmt.Print(table(all))
}

// run injects the fault and counts the results.
func (m *measurement) run(t *testing.T, f *fleet) {
	if m.prepare != nil {
		m.prepare(t, f)
	}
	f.awaitConverged(t, time.Now())
	f.clusters[0].awaitCurl(t, "http://called.demo.global", "Name: "+f.clusters[len(f.clusters)-1].name)
	before := map[*cluster]map[string]string{}
	for _, c := range f.clusters {
		before[c] = f.expectedAnswers(t, c)
	}
	probers, err := f.probers(t.Context())
	require.NoError(t, err)
	begin := time.Now()
	m.do(t, f, m)
	f.awaitConverged(t, time.Now(), m.without...)
	end := time.Now()
	want := map[*cluster]wants{}
	for _, c := range f.clusters {
		want[c] = wants{}
		after := f.expectedAnswers(t, c)
		for name, answer := range before[c] {
			want[c][name] = []string{answer, after[name]}
		}
	}
	probers = slices.DeleteFunc(probers, func(a prober) bool { return slices.Contains(m.without, a.node) })
	m.tally = f.tallyResults(t, probers, begin, end, want, m.losing, m.vanished)
	t.Logf("%d queries, %d wrong, %d lost, %d slow, right after %.1f s; took %.1f s", m.queries, m.wrong, m.lost, m.slow, m.right.Seconds(), end.Sub(begin).Seconds())
	t.Logf("calls (made, lost, excused): through the tunnel %v, to the ordinary Service %v", m.tunnel, m.ordinary)
	assert.Zero(t, m.wrong, "wrong answers, such as:\n%s", strings.Join(m.examples, "\n"))
	assert.Greater(t, m.queries, 100, "too few queries")
	assert.Greater(t, m.tunnel.made, 100, "the Pods hardly called")
}

// lostByChance is how many answers a short fault may lose. A busy machine drops one now and then, whatever the fault.
// A defect that lasts 50 ms loses five on each node.
func lostByChance() int {
	if full() {
		return 0
	}
	return 2
}

// loses reports whether more answers were lost than the fault allows, or more connections than with an ordinary
// Service. If both lose some, the difference is subject to chance.
func (m *measurement) loses() bool {
	ordinary := m.ordinary.lost * m.tunnel.made / max(m.ordinary.made, 1)
	losesAnswers := m.lost > int(m.lossy*float64(m.queries))+lostByChance()
	losesConnections := m.tunnel.lost-m.tunnel.excused > 2*ordinary+2
	return losesAnswers || losesConnections
}

// change gives the cluster's Service mark its other address.
func (f *fleet) change(t testing.TB, c *cluster) {
	t.Helper()
	f.marks[c.name] = 1 - f.marks[c.name]
	f.mark(t, c)
}

// table formats the measurements, one fault per line.
func table(all []*measurement) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "fault\tlasted\tqueries\twrong\tlost\tslow\tright after\tvia tunnel\tlost\tordinary\tlost\t")
	for _, m := range all {
		if m.queries == 0 {
			fmt.Fprintf(w, "%s\tnot measured\t\t\t\t\t\t\t\t\t\t\n", m.name)
			continue
		}
		lasts := "-"
		if m.lasts > 0 {
			lasts = m.lasts.String()
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d\t%d\t%.1f s\t%d\t%d\t%d\t%d\t\n", m.name, lasts, m.queries, m.wrong, m.lost, m.slow, m.right.Seconds(),
			m.tunnel.made, m.tunnel.lost, m.ordinary.made, m.ordinary.lost)
	}
	w.Flush()
	return text.String()
}
