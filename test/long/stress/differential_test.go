package stress

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/simshop"
)

const (
	// recoveryBound is how long after a fault in east a client may see more than isolated errors. It is enough for a client that
	// sends one request at a time, and waits 2 s for each.
	recoveryBound = 15 * time.Second
	// maxTrials is how many errors may follow: the trials of ejected servers and clusters.
	maxTrials = 2
)

// TestDifferential plays each seed's scenario at layer 4 and per request, with real HTTP/1, HTTP/2 and gRPC clients and servers.
func TestDifferential(t *testing.T) {
	for seed := *first; seed < *first+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			c := comparison{scenario: newScenario(seed)}
			synctest.Test(t, func(t *testing.T) { c.layer4 = c.play(t, true) })
			synctest.Test(t, func(t *testing.T) { c.perRequest = c.play(t, false) })
			for i := range c.actors {
				c.checkOnce(i)
				c.checkEndpoints(i)
				if !c.actors[i].causesErrors() {
					c.checkNoWorse(i)
					c.checkRecovery(i)
					c.checkIsolation(i)
				}
			}
			if len(c.violations) > 0 {
				t.Errorf("\n%s\n%s\nrepeat: go test ./test/long/stress -run Differential -first %d -seeds 1", strings.Join(c.violations, "\n"), c.scenario, seed)
			}
		})
	}
}

// comparison judges the two runs of a scenario. Each check is for one actor.
type comparison struct {
	*scenario
	layer4, perRequest *recording
	violations         []string
}

// allow notes a violation if more than some results per request match.
func (c *comparison) allow(most, actor int, invariant string, matches func(simshop.Result) bool) {
	results := c.perRequest.results[actor]
	found := slices.DeleteFunc(slices.Clone(results), func(r simshop.Result) bool { return !matches(r) })
	if len(found) > most {
		r := found[most]
		c.violations = append(c.violations, fmt.Sprintf("violated: %s: %d of %d requests of client %d, such as at %s after %s: %s %v",
			invariant, len(found), len(results), actor, r.Sent.Sub(c.perRequest.start), r.Took, r.Pod, r.Err))
	}
}

func failed(r simshop.Result) bool { return r.Err != nil }

// checkOnce: without a rule, no request is processed twice.
func (c *comparison) checkOnce(actor int) {
	c.allow(0, actor, "at most once", func(r simshop.Result) bool { return c.perRequest.shop.Deliveries(r) > 1 })
}

// checkEndpoints: a Pod that has left the endpoints gets no new request, once west knows.
func (c *comparison) checkEndpoints(actor int) {
	c.allow(0, actor, "removed Pods get nothing", func(r simshop.Result) bool {
		left, hasLeft := c.perRequest.left[r.Pod]
		return hasLeft && r.Sent.Sub(left) > simshop.GossipDelay
	})
}

// checkNoWorse: a client without errors at layer 4 has none per request. If ready Pods fail, that holds only until the fault:
// afterwards it depends on which Pod a connection has happened to get.
func (c *comparison) checkNoWorse(actor int) {
	counts := func(rec *recording, r simshop.Result) bool {
		return failed(r) && (!c.fault.failsRequests() || r.Sent.Add(r.Took).Sub(rec.start) < c.faultAt)
	}
	if !slices.ContainsFunc(c.layer4.results[actor], func(r simshop.Result) bool { return counts(c.layer4, r) }) {
		c.allow(0, actor, "no worse than layer 4", func(r simshop.Result) bool { return counts(c.perRequest, r) })
	}
}

// checkRecovery: errors end within a bound. A Pod that fails beside healthy ones is found only by the requests that it happens to
// get, so there the bound is on their number. It cannot be avoided at all behind a ClusterIP.
func (c *comparison) checkRecovery(actor int) {
	const failuresToEject = 5
	switch a := c.actors[actor]; {
	case c.fault.hitsOnePod() && c.ClusterIP:
	case c.fault.hitsOnePod():
		c.allow(failuresToEject+a.workers+maxTrials, actor, "errors end", failed)
	default:
		c.allow(maxTrials, actor, "errors end", func(r simshop.Result) bool {
			return failed(r) && r.Sent.Sub(c.perRequest.start) > c.faultAt+recoveryBound
		})
	}
}

// checkIsolation: no other client's errors, and no single Pod, move a client away from east.
func (c *comparison) checkIsolation(actor int) {
	if !c.fault.failsRequests() || c.fault.hitsOnePod() && !c.ClusterIP {
		c.allow(0, actor, "a healthy cluster keeps its traffic", func(r simshop.Result) bool { return r.Cluster() == simshop.North })
	}
}
