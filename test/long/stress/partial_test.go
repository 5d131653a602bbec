package stress

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/simshop"
)

var (
	partialSeeds = flag.Uint64("partial-seeds", 0, "how many seeds TestPartialFailures runs for each situation")
	requestRate  = flag.Float64("rate", 50, "requests a second in TestPartialFailures; below 50, it only reports")
)

// The schedule of a run, from the start of the fault.
const (
	warmUp       = 5 * time.Second
	measuredFrom = 30 * time.Second
	faultEnds    = 90 * time.Second
	// The trial of an ejection comes after 10, 30 and 70 s.
	repairedAt, returnedBy = 60 * time.Second, 160 * time.Second
	// tooLate is when a response counts as an error, even if its client has waited for it.
	tooLate = 5 * time.Second
)

// figure is something that a run measures, in percent unless its name has a unit.
type figure string

const (
	errorShare         figure = "failed"
	moved              figure = "moved"
	errorsOfControl    figure = "errors, of the control's"
	errorsAboveControl figure = "points above the control"
	roomUsed           figure = "room used"
	ownClientErrors    figure = "failed for the standby's client"
	firstPodShare      figure = "at the first Pod"
	returnSeconds      figure = "seconds until all is back"
	returnSteps        figure = "seconds with split traffic"
)

// TestPartialFailures plays each situation with real tunnels, and compares the means over the seeds with its targets.
func TestPartialFailures(t *testing.T) {
	if *partialSeeds == 0 {
		t.Skip("its targets are means over many seeds, which take minutes: run `make stress`")
	}

	for _, s := range situations {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			means := map[figure]float64{}
			for seed := *first; seed < *first+*partialSeeds; seed++ {
				for f, value := range s.measure(t, seed) {
					means[f] += value / float64(*partialSeeds)
				}
			}

			var texts []string
			for _, f := range slices.Sorted(maps.Keys(means)) {
				texts = append(texts, fmt.Sprintf("%s: %.1f", f, means[f]))
			}
			t.Log(s.name, strings.Join(texts, "; "))
			for _, want := range s.targets {
				require.Contains(t, means, want.figure)
				got := means[want.figure]
				isMet := got >= want.least && got <= want.most
				assert.True(t, isMet || *requestRate < 50, "%s: want %g to %g, got %.2f", want.figure, want.least, want.most, got)
			}
		})
	}
}

// measure plays one seed, and its control without failover if a target needs one.
func (s situation) measure(t *testing.T, seed uint64) (got map[figure]float64) {
	synctest.Test(t, func(t *testing.T) { got = newPartialRun(t, s, seed, false).play() })
	if !slices.ContainsFunc(s.targets, func(want target) bool { return want.needsControl }) {
		return got
	}

	var control map[figure]float64
	synctest.Test(t, func(t *testing.T) { control = newPartialRun(t, s, seed, true).play() })
	require.Zero(t, control[moved])
	got[errorsOfControl] = 100 * got[errorShare] / control[errorShare]
	got[errorsAboveControl] = got[errorShare] - control[errorShare]
	return got
}

// partialRun is a situation with two tunnel Pods and six clients. Its seed chooses the protocol, the number of clusters, their
// distance, the clients' timeout, and the kind of failure where the situation leaves that open.
type partialRun struct {
	situation
	shop            *simshop.Shop
	rng             *rand.Rand
	locals, remotes []*simshop.Pod
	clients         []*simshop.Client
	timeout         time.Duration
	failure         int // see simshop.Condition.Status
	began, ends     time.Time
	requests        sync.WaitGroup

	mu         sync.Mutex
	results    []simshop.Result
	ownResults []bool // of the standby's own client
}

func newPartialRun(t *testing.T, s situation, seed uint64, isControl bool) *partialRun {
	r := &partialRun{situation: s, rng: rand.New(rand.NewPCG(seed, 1))}
	protocol := []simshop.Protocol{simshop.HTTP1, simshop.GRPC}[seed%2]
	standbys := []string{simshop.East, simshop.North}[:1+seed/2%2]
	r.timeout = []time.Duration{2, 15, 60}[seed%3] * time.Second
	r.failure = pick(r.rng, http.StatusInternalServerError, http.StatusServiceUnavailable, simshop.CutBody, simshop.StalledBody)
	roundTrip := pick[time.Duration](r.rng, 10, 60, 150) * time.Millisecond

	r.shop = simshop.New(t, simshop.Config{
		Seed: seed, Delay: roundTrip / 2, NoOutliers: isControl, HasTwoTunnels: true, MaxRequests: s.maxRequests(standbys),
	})
	for range 4 {
		r.locals = append(r.locals, r.shop.AddPod(simshop.West, simshop.Server{}))
	}
	for _, cluster := range standbys {
		r.remotes = append(r.remotes, r.shop.AddPod(cluster, simshop.Server{}))
	}
	for range 7 { // the last one is the broken client
		r.clients = append(r.clients, r.shop.NewClient(protocol))
	}
	time.Sleep(simshop.GossipDelay + time.Second)
	return r
}

func (r *partialRun) play() map[figure]float64 {
	r.began = time.Now().Add(warmUp)
	r.ends = r.began.Add(faultEnds)
	time.AfterFunc(warmUp, r.inject)
	if r.isRepaired {
		r.ends = r.began.Add(returnedBy)
		time.AfterFunc(warmUp+repairedAt, r.repair)
	}
	if r.isSmall {
		r.requests.Go(r.runOwnClient)
	}

	for time.Now().Before(r.ends) {
		r.send()
		time.Sleep(time.Duration(r.rng.ExpFloat64() / *requestRate * float64(time.Second)))
	}
	r.requests.Wait()
	return r.figures()
}

// smallCapacity is that of each small standby. Together they have room for a fifth of the requests, and their own client sends a tenth.
func smallCapacity(standbys int) float64 { return 0.3 * *requestRate / float64(standbys) }

// maxRequests returns what an owner would set: for a standby, a queue of a third of a second from each tunnel Pod.
func (s situation) maxRequests(standbys []string) map[string]int {
	limits := map[string]int{}
	if s.limitsLocal {
		limits[simshop.West] = int(math.Ceil(*requestRate / 25))
	}
	if s.limitsStandby {
		for _, cluster := range standbys {
			limits[cluster] = int(math.Ceil(smallCapacity(len(standbys)) / 3))
		}
	}
	return limits
}

func (r *partialRun) inject() {
	for _, p := range r.locals {
		r.afflict(p, r.local)
	}
	r.afflict(r.locals[0], *cmp.Or(r.firstPod, &r.local))

	standby := r.standby
	if r.isSmall {
		standby.Capacity = smallCapacity(len(r.remotes))
	}
	for _, p := range r.remotes {
		r.afflict(p, standby)
	}
	if r.isNearestAsBad && len(r.remotes) > 1 {
		r.afflict(r.remotes[0], r.local)
	}
}

func (r *partialRun) afflict(p *simshop.Pod, c simshop.Condition) {
	c.Status = cmp.Or(c.Status, r.failure)
	p.SetCondition(c)
}

func (r *partialRun) repair() {
	for _, p := range r.locals {
		p.SetCondition(simshop.Condition{})
	}
}

// send starts a request, and sometimes a broken one.
func (r *partialRun) send() {
	client, path := r.clients[r.rng.IntN(len(r.clients)-1)], fmt.Sprint("/shop/get", r.rng.IntN(3))
	r.requests.Go(func() {
		result := client.Do(simshop.Request{Path: path, Timeout: r.timeout})
		r.mu.Lock()
		defer r.mu.Unlock()
		r.results = append(r.results, result)
	})
	if r.broken == nothingBroken || r.rng.IntN(5) > 0 {
		return
	}

	sender, brokenPath := client, brokenPrefix+"get"
	if r.broken == oneClient {
		sender = r.clients[len(r.clients)-1]
		brokenPath = fmt.Sprint(brokenPrefix, r.rng.IntN(1000))
	}
	r.requests.Go(func() { sender.Do(simshop.Request{Path: brokenPath, Timeout: r.timeout}) })
}

func (r *partialRun) runOwnClient() {
	time.Sleep(time.Until(r.began))
	for i := 0; time.Now().Before(r.ends); i++ {
		isMeasured := time.Since(r.began) >= measuredFrom
		r.requests.Go(func() {
			succeeded := r.remotes[i%len(r.remotes)].DoDirectly(r.timeout)
			r.mu.Lock()
			defer r.mu.Unlock()
			if isMeasured {
				r.ownResults = append(r.ownResults, succeeded)
			}
		})
		time.Sleep(time.Duration(10 / *requestRate * float64(time.Second)))
	}
}

func percent[T any](all []T, matches func(T) bool) float64 {
	count := 0
	for _, one := range all {
		if matches(one) {
			count++
		}
	}
	return 100 * float64(count) / float64(max(len(all), 1))
}

func isRemote(r simshop.Result) bool { return r.Pod != "" && !strings.HasPrefix(r.Pod, simshop.West) }

func (r *partialRun) figures() map[figure]float64 {
	if r.isRepaired {
		return r.returnFigures()
	}

	measured := slices.DeleteFunc(r.results, func(one simshop.Result) bool { return one.Sent.Sub(r.began) < measuredFrom })
	all := map[figure]float64{
		errorShare: percent(measured, func(one simshop.Result) bool { return one.Err != nil || one.Took > tooLate }),
		moved:      percent(measured, isRemote),
	}
	if r.standby.Fails < 1 && r.standby.Prefix == "" { // only a success names its Pod
		all[moved] /= 1 - r.standby.Fails
	}
	if r.firstPod != nil {
		all[firstPodShare] = percent(measured, func(one simshop.Result) bool { return one.Pod == r.locals[0].Name })
	}
	if r.isSmall {
		all[roomUsed] = 5 * all[moved]
		all[ownClientErrors] = percent(r.ownResults, func(succeeded bool) bool { return !succeeded })
	}
	return all
}

// returnFigures says how the traffic has come back after the repair.
func (r *partialRun) returnFigures() map[figure]float64 {
	all := map[figure]float64{returnSeconds: 0, returnSteps: 0}
	bySecond := map[time.Duration][]simshop.Result{}
	for _, one := range r.results {
		sinceRepair := one.Sent.Sub(r.began) - repairedAt
		if sinceRepair < 0 {
			continue
		}
		bySecond[sinceRepair/time.Second] = append(bySecond[sinceRepair/time.Second], one)
		if isRemote(one) {
			all[returnSeconds] = max(all[returnSeconds], sinceRepair.Seconds())
		}
	}

	for _, results := range bySecond {
		share := percent(results, isRemote)
		if share > 10 && share < 70 {
			all[returnSteps]++
		}
	}
	return all
}
