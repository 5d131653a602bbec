package stress

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/isthmus-dns/isthmus/test/lib/simshop"
)

// This file has the scenarios of TestDifferential: what the Pods of east and the clients do. North stays healthy.

const (
	// scenarioLength is how long clients send. It covers the renewal of upstream connections, and the first trial after an ejection.
	scenarioLength = 32 * time.Second
	// preStop is how long a Pod serves after it has left the endpoints. It outlasts the long polls.
	preStop = 4 * time.Second
)

// podFault is what happens to the Pods of east.
type podFault string

const (
	noFault      podFault = "none"
	gracefulRoll podFault = "rolling update"
	abruptRoll   podFault = "rolling update without draining"
	oneErrors    podFault = "one Pod replies errors"
	oneFrozen    podFault = "one Pod freezes"
	allErrors    podFault = "all Pods reply errors"
	allHang      podFault = "all Pods hang"
	allFrozen    podFault = "all Pods freeze"
)

// failsRequests reports whether ready Pods fail, which no proxy can hide without repeating requests.
func (f podFault) failsRequests() bool { return f != noFault && f != gracefulRoll && f != abruptRoll }

func (f podFault) hitsOnePod() bool { return f == oneErrors || f == oneFrozen }

// workload is what a client sends.
type workload string

const (
	steady        workload = "steady"
	shortDeadline workload = "short deadlines"
	longPolls     workload = "long polls"
	uploads       workload = "uploads"
	bursts        workload = "bursts"
	// These two cause their own errors.
	abandonedPolls workload = "abandoned polls"
	brokenURL      workload = "a URL that replies 500"
)

// actor is a client Pod. Each of its workers sends a request, waits for the result, and pauses.
type actor struct {
	workload workload
	protocol simshop.Protocol
	request  simshop.Request
	workers  int
	start    time.Duration
	pause    time.Duration
}

func (a actor) causesErrors() bool { return a.workload == abandonedPolls || a.workload == brokenURL }

func (a actor) String() string {
	return fmt.Sprintf("%s over %s from %s, %d at once, pausing %s", a.workload, a.protocol, a.start, a.workers, a.pause)
}

// scenario is all that a seed decides.
type scenario struct {
	simshop.Config
	pods    int
	server  simshop.Server
	fault   podFault
	faultAt time.Duration
	actors  []actor
}

func newScenario(seed uint64) *scenario {
	r := rand.New(rand.NewPCG(seed, 2))
	s := &scenario{
		Config:  simshop.Config{Seed: seed, Delay: pick[time.Duration](r, 1, 10, 40) * time.Millisecond, ClusterIP: r.IntN(3) == 0},
		pods:    1 + r.IntN(4),
		server:  simshop.Server{MaxStreams: pick(r, 0, 10, 32), IdleTimeout: pick[time.Duration](r, 0, 2, 5) * time.Second},
		fault:   pick(r, noFault, noFault, gracefulRoll, abruptRoll, abruptRoll, oneErrors, oneFrozen, allErrors, allErrors, allHang, allFrozen),
		faultAt: time.Duration(3000+r.IntN(3000)) * time.Millisecond,
	}
	if s.fault.hitsOnePod() {
		s.pods = max(s.pods, 2)
	}
	for range 2 + r.IntN(3) {
		s.actors = append(s.actors, newActor(r))
	}
	return s
}

func newActor(r *rand.Rand) actor {
	a := actor{
		workload: pick(r, steady, steady, shortDeadline, longPolls, uploads, bursts, abandonedPolls, brokenURL),
		protocol: pick(r, simshop.Protocols...),
		request:  simshop.Request{Timeout: 2 * time.Second},
		workers:  1,
		start:    time.Duration(r.IntN(2000)) * time.Millisecond,
		pause:    time.Duration(200+r.IntN(300)) * time.Millisecond,
	}
	switch a.workload {
	case shortDeadline:
		a.request.Timeout = 500 * time.Millisecond
	case longPolls:
		a.request = simshop.Request{Path: simshop.PollPath, Wait: 900 * time.Millisecond, Timeout: 2 * time.Second}
		a.workers = 3
	case uploads:
		a.request.Upload = 150_000
		a.pause += 500 * time.Millisecond
	case bursts:
		a.request = simshop.Request{Wait: 50 * time.Millisecond, Timeout: 2 * time.Second}
		a.protocol = pick(r, simshop.HTTP2, simshop.GRPC, simshop.GRPC)
		a.workers = 50
		a.pause = 4500 * time.Millisecond
	case abandonedPolls:
		a.request = simshop.Request{Path: "/shop/watch", Wait: time.Minute, Timeout: 1500 * time.Millisecond}
	case brokenURL:
		a.request = simshop.Request{Path: "/shop/broken", Status: http.StatusInternalServerError}
	default:
	}
	return a
}

func (s *scenario) String() string {
	lines := []string{
		fmt.Sprintf("seed %d: delay %s, %d Pods, behind a ClusterIP: %t", s.Seed, s.Delay, s.pods, s.ClusterIP),
		fmt.Sprintf("servers: %d streams, idle timeout %s", s.server.MaxStreams, s.server.IdleTimeout),
		fmt.Sprintf("fault at %s: %s", s.faultAt, s.fault),
	}
	for i, a := range s.actors {
		lines = append(lines, fmt.Sprintf("client %d: %s", i, a))
	}
	return strings.Join(lines, "\n")
}

// recording is what has happened in one run of a scenario.
type recording struct {
	shop    *simshop.Shop
	start   time.Time
	mu      sync.Mutex
	results [][]simshop.Result   // by actor
	left    map[string]time.Time // when a Pod has left the endpoints
}

// play runs the scenario in the current bubble.
func (s *scenario) play(t *testing.T, layer4 bool) *recording {
	config := s.Config
	config.Layer4 = layer4
	shop := simshop.New(t, config)
	shop.AddPod(simshop.North, s.server)
	var pods []*simshop.Pod
	for range s.pods {
		pods = append(pods, shop.AddPod(simshop.East, s.server))
	}
	time.Sleep(time.Second)
	rec := &recording{shop: shop, start: time.Now(), results: make([][]simshop.Result, len(s.actors)), left: map[string]time.Time{}}
	var all sync.WaitGroup
	for i, a := range s.actors {
		client := shop.NewClient(a.protocol)
		for range a.workers {
			all.Go(func() {
				for time.Sleep(a.start); time.Since(rec.start) < scenarioLength; time.Sleep(a.pause) {
					result := client.Do(a.request)
					rec.mu.Lock()
					rec.results[i] = append(rec.results[i], result)
					rec.mu.Unlock()
				}
			})
		}
	}
	time.Sleep(s.faultAt)
	s.inject(rec, pods)
	all.Wait()
	return rec
}

func (s *scenario) inject(rec *recording, pods []*simshop.Pod) {
	if s.fault.hitsOnePod() {
		pods = pods[:1]
	}
	for _, pod := range pods {
		switch s.fault {
		case gracefulRoll, abruptRoll:
			rec.shop.AddPod(simshop.East, s.server)
			pod.Leave()
			rec.left[pod.Name] = time.Now()
			time.Sleep(preStop)
			if s.fault == gracefulRoll {
				pod.Shutdown()
			}
			pod.Kill()
		case oneErrors, allErrors:
			pod.SetFault(simshop.Errors)
		case allHang:
			pod.SetFault(simshop.Hangs)
		case oneFrozen, allFrozen:
			pod.Freeze()
		default:
		}
	}
}
