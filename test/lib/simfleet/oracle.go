package simfleet

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The promised times, with the default settings.
const (
	interval          = 5 * time.Second
	outByChecks       = 15 * time.Second
	outBeyondTheRates = 20 * time.Second
	outByHeartbeats   = 45 * time.Second
	backWithin        = 30 * time.Second
	// never is the deadline of an address that is exempt.
	never = time.Duration(math.MaxInt64)
)

// name is one that the oracle queries.
type name struct {
	*service
	text   string
	before map[netip.Addr]bool // its addresses without a fault
}

// oracle judges the answers. It knows which addresses work and the promised times, and nothing of the checks' results.
type oracle struct {
	*simulation
	fault *fault
	names []name
	// demand is how many checks each cluster asks for in an interval, and round how long one of each target may take.
	demand map[int]int
	total  int
	round  time.Duration
}

// Check runs the clusterset of a seed through its fault, the recovery and a rollout. Call it in a bubble of testing/synctest.
func Check(t *testing.T, seed uint64, serve Serve) {
	f := generate(seed)
	o := &oracle{fault: f.drawFault(), simulation: start(t, f, serve)}
	o.measure()
	t.Logf("%d clusters, %d services, %d checks, a round of %s; rule %s; fault %s near %s (%s); restart: %t",
		len(f.clusters), len(f.services), o.total, o.round, f.rule, o.fault.kind, o.fault.addr, o.fault.example.kind, o.fault.restarts)

	// Large fleets may still be in their first round.
	time.Sleep(40*time.Second + time.Duration(f.random.Int64N(int64(o.round+interval))))
	o.chooseNames()
	o.requireAllShares()
	o.requireHealthyReports()

	o.injectAndRepair()
	o.requireAllShares()
	o.requireHealthyReports()

	o.breakLocalCluster()
	o.rollOut()
}

func (o *oracle) injectAndRepair() {
	o.inject(o.fault)
	switch o.fault.kind {
	case interruption:
		o.watch(interruptionLasts, o.requireUnchanged)
		o.inject(&fault{})
		o.watch(outByHeartbeats, o.requireUnchanged)
		return
	case lostWatcher:
		o.stopWatcher(localCluster)
		o.watch(time.Minute, o.requireUnchanged)
		o.startWatcher(localCluster)
		o.watch(time.Minute, o.requireUnchanged)
		return
	}

	began := time.Now()
	judge := func(n name) { o.judge(n, time.Since(began)) }
	o.watch(outByHeartbeats+o.round+interval, judge)
	o.requireTrueReports()
	if o.fault.kind == lostCluster {
		o.requireOneLine()
		o.requireSharesOfSurvivors()
	}
	if o.fault.restarts {
		o.stopWatcher(localCluster)
		o.watch(pick(o.random, time.Second, 40*time.Second), judge)
		o.startWatcher(localCluster)
		o.watch(time.Minute+o.round, judge)
	}

	o.inject(&fault{})
	time.Sleep(backWithin + o.round)
	o.watch(interval, o.requireUnchanged)
}

// measure finds out how far the fleet is beyond the rates.
func (o *oracle) measure() {
	ports := map[netip.Addr]int{}
	for at, e := range o.listening {
		if e.cluster != localCluster && o.isChecked(e) {
			ports[at.Addr()]++
		}
	}

	o.demand = map[int]int{}
	perAddress := 1.0
	for addr, n := range ports {
		o.demand[clusterOf(addr)] += min(n, addressRate)
		o.total += min(n, addressRate)
		perAddress = max(perAddress, float64(n)/addressRate)
	}

	intervals := perAddress * max(1, float64(o.demand[victim])/clusterRate, float64(o.total)/totalRate)
	if intervals > 1 {
		// Small paths and new addresses get more than their part of the turns.
		o.round = 2 * time.Duration(intervals*float64(interval)).Round(time.Second)
	}
}

// chooseNames selects the service that the fault was drawn from and some others, and records their answers.
func (o *oracle) chooseNames() {
	for _, s := range o.services {
		if s != o.fault.example.service && s.number >= 8 {
			continue
		}

		n := name{service: s, text: string(s.key()) + ".global."}
		hidesMembers := slices.ContainsFunc(s.exports, func(e *export) bool { return len(e.record.Endpoints) == 0 })
		isInMCSZone := !s.isHeadless || !hidesMembers
		if isInMCSZone && o.oneIn(2) {
			n.text = string(s.key()) + ".svc.clusterset.local."
		}
		n.before = o.resolve(n)
		require.NotEmpty(o.t, n.before, n.text)
		o.names = append(o.names, n)
	}
}

// watch judges all names for a while: each second at first, and then less often.
func (o *oracle) watch(d time.Duration, judge func(name)) {
	for began := time.Now(); time.Since(began) < d; {
		if time.Since(began) < outByHeartbeats {
			time.Sleep(time.Second)
		} else {
			time.Sleep(interval)
		}
		for _, n := range o.names {
			judge(n)
		}
	}
}

func format(addrs map[netip.Addr]bool) string {
	return fmt.Sprint(slices.SortedFunc(maps.Keys(addrs), netip.Addr.Compare))
}

func (o *oracle) requireUnchanged(n name) {
	if got := o.resolve(n); !maps.Equal(got, n.before) {
		o.t.Fatalf("%s resolves to %s, want %s as before the fault", n.text, format(got), format(n.before))
	}
}

// judge compares the answers with the promise, some time after the fault.
func (o *oracle) judge(n name, elapsed time.Duration) {
	got := o.resolve(n)
	require.NotEmpty(o.t, got, "%s after %s", n.text, elapsed)

	for _, e := range n.exports {
		for _, addr := range e.addrs {
			isDead := o.fault.breaks(e, addr)
			switch {
			case isDead && got[addr] && o.hasAlternative(n) && elapsed >= o.deadline(e, addr):
				o.t.Fatalf("after %s, %s still has the dead %s (%s, %v)", elapsed, n.text, addr, e.kind, e.protocols)
			case !isDead && n.before[addr] && !got[addr] && !o.mayLeave(e, addr, elapsed):
				o.t.Fatalf("after %s, %s lacks the working %s (%s, %v): %s", elapsed, n.text, addr, e.kind, e.protocols, format(got))
			}
		}
	}
}

// hasAlternative reports whether any address of a name works. Otherwise dead ones stay, because an answer is never empty.
func (o *oracle) hasAlternative(n name) bool {
	return slices.ContainsFunc(n.exports, func(e *export) bool {
		return slices.ContainsFunc(e.addrs, func(addr netip.Addr) bool { return !o.fault.breaks(e, addr) })
	})
}

// isChecked reports whether each address of an export has a check of its own.
func (o *oracle) isChecked(e *export) bool {
	switch e.kind {
	case byTunnel:
		return true
	case byEndpoint, byUncheckedSet:
		return false
	case byLoadBalancer, byHostName, byNodePort, byIngress, byGatewayAPI, byStatic, bySet, byExternal:
		return e.hasTCP()
	}
	o.t.Fatalf("the oracle does not know the path %q: say here when it must leave the answers", e.kind)
	return false
}

// deadline returns by when a dead address must have left the answers.
func (o *oracle) deadline(e *export, addr netip.Addr) time.Duration {
	byChecks := outByChecks
	if o.total > totalRate || o.demand[e.cluster] > clusterRate {
		byChecks = outBeyondTheRates
	}
	isClusterLost := o.fault.kind == lostCluster || o.fault.kind == cutOff
	isPathLost := (isClusterLost || o.fault.kind == lostPath) && e.kind != byExternal
	isSmallZone := o.fault.kind == lostZone && o.demand[e.cluster] <= clusterRate

	switch {
	case e.kind == byUncheckedSet: // exempt: the user has turned the check off
		return never
	case e.kind == byEndpoint && !o.hasPolicy:
		return byChecks
	case o.isChecked(e) && (isPathLost || isSmallZone):
		return byChecks
	case o.isChecked(e):
		return byChecks + o.round
	case (isPathLost || isSmallZone) && o.sharesCheckedAddress(e, addr):
		return byChecks
	case isPathLost && o.hasWitnesses(e):
		return byChecks
	case e.kind == byExternal: // exempt: UDP has no check, and the cluster says nothing about an external service
		return never
	case !isClusterLost: // exempt: UDP has no check, and the rest of the cluster works
		return never
	case e.hasOneWriter: // exempt: heartbeats alone never move it
		return never
	}
	return outByHeartbeats
}

// sharesCheckedAddress reports whether another port of an address is checked.
func (o *oracle) sharesCheckedAddress(e *export, addr netip.Addr) bool {
	isThere := func(other *export) bool { return o.isChecked(other) && slices.Contains(other.addrs, addr) }
	return slices.ContainsFunc(o.exportsOf(e.cluster), isThere)
}

// hasWitnesses reports whether an export's path has the checked gateways of several services, in its namespace or in several.
func (o *oracle) hasWitnesses(e *export) bool {
	gateways, namespaces := map[netip.AddrPort]bool{}, map[string]bool{}
	for _, other := range o.exportsOf(e.cluster) {
		isOnPath := gatewayKinds[other.kind] == gatewayKinds[e.kind] && other.kind != byExternal
		if isOnPath && o.isChecked(other) {
			gateways[netip.AddrPortFrom(other.addrs[0], other.port)] = true
			namespaces[ownerOf(other)] = true
		}
	}
	return len(gateways) > 1 && (len(namespaces) > 1 || namespaces[ownerOf(e)])
}

// ownerOf returns the namespace that controls an export's gateways. A set belongs to none.
func ownerOf(e *export) string {
	if e.kind == bySet {
		return ""
	}
	return e.namespace
}

// mayLeave reports whether an address may leave the answers although it works.
func (o *oracle) mayLeave(e *export, addr netip.Addr, elapsed time.Duration) bool {
	// Exempt: a name resolves only in the IP families that all its selected clusters have.
	if o.isDualStack && slices.ContainsFunc(e.exports, func(other *export) bool { return o.losesFamily(other, addr.Is4()) }) {
		return true
	}
	if e.cluster == localCluster {
		return false
	}

	// Exempt: UDP follows the checked ports of its address.
	isWorkingPort := func(other *export) bool {
		return o.isChecked(other) && slices.Contains(other.addrs, addr) && !o.fault.breaks(other, addr)
	}
	if !o.isChecked(e) && o.sharesCheckedAddress(e, addr) && !slices.ContainsFunc(o.exportsOf(e.cluster), isWorkingPort) {
		return true
	}

	const threeHeartbeats = 20 * time.Second // after the fault, at the earliest
	if !o.fault.separates(localCluster, e.cluster) || elapsed < threeHeartbeats || e.hasOneWriter {
		return false
	}

	// Exempt: no check can tell that only gossip is lost.
	followsHeartbeats := e.kind != byExternal && e.kind != byUncheckedSet
	if followsHeartbeats && !o.replies(e.cluster) {
		return slices.ContainsFunc(e.exports, func(other *export) bool {
			isHeard := !o.fault.separates(localCluster, other.cluster)
			return isHeard || o.replies(other.cluster) || o.isChecked(other)
		})
	}

	// Exempt: a load balancer may accept connections for a dead cluster, so it stands by behind equally near ones.
	isProven := o.isChecked(e) && slices.Contains([]pathKind{byTunnel, byNodePort, byExternal}, e.kind)
	reachesPods := e.kind == byEndpoint && !o.hasPolicy
	hasRival := slices.ContainsFunc(e.exports, func(other *export) bool {
		return other != e && o.clusters[other.cluster].Locality.Region == o.clusters[e.cluster].Locality.Region
	})
	isDemoted := o.fault.kind != cutOffGossip && len(o.clusters) > 2 && !isProven && !reachesPods
	return isDemoted && hasRival
}

// replies reports whether the watcher reaches anything in a cluster whose gossip alone is lost.
func (o *oracle) replies(cluster int) bool {
	return slices.ContainsFunc(o.exportsOf(cluster), func(e *export) bool {
		if e.kind == byEndpoint {
			return !o.hasPolicy
		}
		return o.isChecked(e) && e.kind != byExternal
	})
}

// losesFamily reports whether a fault takes all addresses of an IP family from an export, if only for a moment before the others.
func (o *oracle) losesFamily(e *export, isIPv4 bool) bool {
	return !slices.ContainsFunc(e.addrs, func(addr netip.Addr) bool { return addr.Is4() == isIPv4 && !o.fault.breaks(e, addr) })
}
