package sim

import (
	"cmp"
	"fmt"
	"time"
)

// Scenario is one row of the table.
type Scenario struct {
	Clusters int
	Watchers int // of each cluster; 0: as many as deploy/ installs
	Relays   int // if not 0, all clusters but so many are private, and use all of these
	Services int // of each cluster
	Load     int // changes a minute; 0: 1 % of all services
	Link     Link
	Seed     uint64
	During   time.Duration // of the load whose changes and bytes are measured
}

const (
	// startPatience is how long a clusterset may take until all tables are equal.
	startPatience = 10 * time.Minute
	// runIn is the warm-up time under load, which keeps the startup traffic out of the measurement.
	runIn = 10 * time.Second
	// changePatience is how long after the load its last changes are waited for.
	changePatience = 2 * time.Minute
)

// Result holds the measurements of a scenario.
type Result struct {
	Scenario
	Start     time.Duration // until all tables were equal
	StartCost Spread        // bytes each watcher sent until then
	Convergence
	Sent, Received Spread // while the load ran
	// RelaySent and RelayConns are the bytes that all watchers of the first relay sent meanwhile, and their open connections.
	RelaySent  Bytes
	RelayConns int
	Overrun    int64 // packets that found a full buffer
}

// Spread holds the sum and the maximum of the watchers' counters.
type Spread struct {
	Watchers int
	Sum, Max Bytes
}

func (s *Spread) add(o Bytes) {
	s.Watchers++
	s.Sum = s.Sum.Add(o)
	if o.Total() > s.Max.Total() {
		s.Max = o
	}
}

// Run plays the scenario. It is to be called in a bubble.
func (c Scenario) Run() (r *Result, err error) {
	err = c.RunLosses([]float64{c.Link.Loss}, func(got *Result) { r = got })
	return r, err
}

// RunLosses starts the scenario's clusterset once, which takes long if it is large, and measures it with one loss
// after the other.
func (c Scenario) RunLosses(losses []float64, measured func(*Result)) error {
	s, err := newClusterset(c)
	if err != nil {
		return err
	}
	s.Start()
	defer s.Stop()
	started := Result{Scenario: c}
	var equal bool
	if started.Start, equal = s.AwaitEqual(startPatience); !equal {
		return fmt.Errorf("tables differ %s after the start", started.Start)
	}
	for _, w := range s.Watchers {
		started.StartCost.add(w.Port.meters.sent.read())
	}
	for _, loss := range losses {
		r := started
		r.Link.Loss = loss
		s.Net.setLoss(loss)
		s.Churn(runIn)
		r.measure(s)
		measured(&r)
		if took, equal := s.AwaitEqual(changePatience); !equal {
			return fmt.Errorf("tables differ %s after the last change", took)
		}
	}
	return s.Correct()
}

// measure runs the load and counts its traffic.
func (r *Result) measure(s *Clusterset) {
	type reading struct{ sent, received Bytes }
	before := make([]reading, len(s.Watchers))
	for i, w := range s.Watchers {
		before[i] = reading{w.Port.meters.sent.read(), w.Port.meters.received.read()}
		r.Overrun -= w.Port.meters.overrun.Load()
	}
	done := make(chan struct{})
	time.AfterFunc(r.During, func() {
		defer close(done)
		for i, w := range s.Watchers {
			r.Sent.add(w.Port.meters.sent.read().Sub(before[i].sent))
			r.Received.add(w.Port.meters.received.read().Sub(before[i].received))
			r.Overrun += w.Port.meters.overrun.Load()
			if r.Relays > 0 && w.cluster.index == 0 {
				r.RelaySent = r.RelaySent.Add(w.Port.meters.sent.read().Sub(before[i].sent))
				r.RelayConns += s.Net.openConns(w.Port)
			}
		}
	})
	r.Convergence = *s.Load(r.During, changePatience)
	<-done
}

func (c Scenario) watchersPerCluster() int { return cmp.Or(c.Watchers, deployedWatchers) }
