package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// loopPause is the time between two queries of a [Loop].
const loopPause = 5 * time.Millisecond

// maxFailures is how many wrong answers a loop remembers.
const maxFailures = 10

// Expect is a query and its right answers.
type Expect struct {
	Query
	// Right are answers in [Answer.String]'s form.
	Right []string
}

// Loop sends queries to an agent while a test changes or breaks the clusters.
type Loop struct {
	c      *Cluster
	cancel context.CancelFunc
	done   sync.WaitGroup
	// standstill is the longest time in nanoseconds that this process did not run.
	standstill atomic.Int64

	mu       sync.Mutex
	queries  int
	stale    int
	failures []string
	bad      int
}

// Loop starts to send the queries in turn, one every 5 ms, until [Loop.Stop] or the
// end of the test.
func (c *Cluster) Loop(questions ...Expect) *Loop {
	ctx, cancel := context.WithCancel(context.Background())
	l := &Loop{c: c, cancel: cancel}
	l.done.Go(func() { l.run(ctx, questions) })
	l.done.Go(func() { l.watchdog(ctx) })
	c.t.Cleanup(func() {
		cancel()
		l.done.Wait()
	})
	return l
}

func (l *Loop) run(ctx context.Context, questions []Expect) {
	conn, err := dns.DialTimeout("udp", l.c.DNS, queryTimeout)
	if err != nil {
		l.recordFailure(Expect{}, Answer{}, err)
		return
	}
	defer func() { conn.Close() }()
	tick := time.NewTicker(loopPause)
	defer tick.Stop()
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		q := questions[i%len(questions)]
		a, err := Exchange(conn, q.Query)
		if err != nil {
			err = fmt.Errorf("%w (%s)", err, l.diagnoseLoss(q.Query))
		}
		l.recordFailure(q, a, err)
		if err != nil { // a late answer must not count for the next query
			conn.Close()
			if conn, err = dns.DialTimeout("udp", l.c.DNS, queryTimeout); err != nil {
				l.recordFailure(q, a, err)
				return
			}
		}
	}
}

// diagnoseLoss returns two hints for a lost response: whether a retry succeeds, and how long this process was stalled
// on a busy machine.
func (l *Loop) diagnoseLoss(q Query) string {
	begun := time.Now()
	text := "no answer"
	if again, err := l.c.Ask(q); err == nil {
		text = again.String()
	}
	return fmt.Sprintf("retry: %s after %v; longest stall of this process %v",
		text, time.Since(begun).Round(time.Millisecond), time.Duration(l.standstill.Load()).Round(time.Millisecond))
}

// watchdog measures for how long this process did not run.
func (l *Loop) watchdog(ctx context.Context) {
	tick := time.NewTicker(loopPause)
	defer tick.Stop()
	for last := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := time.Now()
		l.standstill.Store(max(l.standstill.Load(), int64(now.Sub(last))))
		last = now
	}
}

func (l *Loop) recordFailure(q Expect, a Answer, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queries++
	if a.Stale {
		l.stale++
	}
	text := a.String()
	if err != nil {
		text = err.Error()
	}
	if err == nil && slices.Contains(q.Right, text) {
		return
	}
	if l.bad++; len(l.failures) < maxFailures {
		l.failures = append(l.failures, fmt.Sprintf("%s: %s %s: %s, want one of %q",
			time.Now().Format(time.StampMilli), q.Name, q.Type, text, q.Right))
	}
}

// Asked returns the number of queries sent so far.
func (l *Loop) Asked() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.queries
}

// Stale returns the number of answers so far that were marked as stale.
func (l *Loop) Stale() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stale
}

// Goes waits until n more queries are done.
func (l *Loop) Goes(n int) {
	l.c.t.Helper()
	want := l.Asked() + n
	wait.Within(l.c.t, waitTimeout, func(try wait.Try) { require.GreaterOrEqual(try, l.Asked(), want) }, "the query loop is stalled")
}

// Stop ends the loop and returns the number of answers. The test fails if one was lost
// or wrong.
func (l *Loop) Stop() int {
	l.c.t.Helper()
	l.cancel()
	l.done.Wait()
	require.NotZero(l.c.t, l.queries)
	require.Zero(l.c.t, l.bad, "of %d answers in %s:\n%s", l.queries, l.c.Label, strings.Join(l.failures, "\n"))
	return l.queries
}
