// Package pull fetches the parts of clusters that messages did not bring.
//
// A Puller retries its Source until the store has the requested version, or the Source gives up. It does not know which
// peers the Source uses.
package pull

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

// Source fetches parts from peers.
type Source interface {
	// Fetch gets a part, starting from base. If the response is interrupted, it returns the partial result with the
	// error.
	Fetch(ctx context.Context, a Attempt, base *part.Part) (*part.Head, *part.Part, error)
	// Ended receives the result of each attempt, and returns whether to give up. applied is false without an error if
	// the data was old.
	Ended(a Attempt, applied bool, err error) (last bool)
}

// Attempt is one try to fetch a part.
type Attempt struct {
	Cluster string
	Hint    Hint
	Number  int  // from 0
	Copy    bool // it is none of the Parallel pulls, and is for the hint's member alone
}

// Hint is the member that announced a version.
type Hint struct {
	Member string
	Has    bool // it has the part. Otherwise it may have forwarded the head alone
}

// Puller is safe for concurrent use.
type Puller struct {
	Source Source
	store  *store.Store
	wake   chan struct{}    // capacity 1: there is a new request or offer
	slots  chan struct{}    // capacity Parallel
	ended  discovery.Signal // an attempt has ended

	mu       sync.Mutex
	requests map[string]*request // guarded by mu
	offers   []offer             // that Run has not begun to copy from; guarded by mu
	// partial holds interrupted transfers for the next attempt. Their content is verified, so they are no larger than
	// the parts. They outlive their request: a large part may need many attempts over a slow link.
	partial map[string]*part.Part // guarded by mu
}

// request is a cluster whose part is to be pulled.
type request struct {
	version discovery.Version // at least this new
	hint    Hint
	started bool // an attempt has begun
	copied  bool // a copy has begun
	attempt int
	have    discovery.Version // what the last pull that worked has left us with
	ctx     context.Context   // ends with the request; nil until Run starts it
	cancel  context.CancelFunc
}

const (
	// Parallel bounds the memory of parts that are under way.
	Parallel = 4
	// minBackoff is doubled with each attempt that fails. A cluster that changes all the time is pulled as often as it
	// would publish small changes.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// New creates a puller that does nothing before Run.
func New(s *store.Store, from Source) *Puller {
	return &Puller{
		Source: from, store: s, wake: make(chan struct{}, 1), slots: make(chan struct{}, Parallel),
		requests: map[string]*request{}, partial: map[string]*part.Part{},
	}
}

// Want requests a pull of a cluster's part at version v or later. It reports whether the request is new, and does not
// block.
func (p *Puller) Want(cluster string, v discovery.Version, from Hint) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.requests[cluster]
	// For an agent, another version may be another cluster's under the same name.
	isNew := w == nil || w.version.Less(v) || p.store.FollowsWatcher && w.version != v
	if w == nil {
		w = &request{}
		p.requests[cluster] = w
	}
	// A member that has the part is asked first. So a watcher that starts needs no connection to each cluster.
	if w.started && isNew || !w.started && !w.hint.Has {
		w.hint = from
	}
	if !isNew {
		return false
	}
	w.version = v
	wake.Notify(p.wake)
	return true
}

// Wanted returns how many clusters are wanted.
func (p *Puller) Wanted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.requests)
}

// Stop ends all pulls. Their source is gone.
func (p *Puller) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.requests {
		if w.cancel != nil {
			w.cancel()
		}
	}
	clear(p.requests)
}

// CaughtUp waits until each cluster that is wanted now is as new as it is wanted now, or given up. It returns false if
// ctx ends first.
func (p *Puller) CaughtUp(ctx context.Context) bool {
	p.mu.Lock()
	open := map[*request]discovery.Version{}
	for _, w := range p.requests {
		open[w] = w.version
	}
	p.mu.Unlock()
	for {
		ended := p.ended.Changed()
		p.mu.Lock()
		left := 0
		for _, w := range p.requests {
			if v, awaited := open[w]; awaited && w.have.Less(v) {
				left++
			}
		}
		p.mu.Unlock()
		if left == 0 {
			return true
		}
		if !wake.Wait(ctx, ended) {
			return false
		}
	}
}

// Run pulls until ctx ends and its pulls have stopped.
func (p *Puller) Run(ctx context.Context) error {
	var pulls sync.WaitGroup
	defer pulls.Wait()
	for {
		p.mu.Lock()
		for cluster, w := range p.requests {
			if w.ctx == nil {
				w.ctx, w.cancel = context.WithCancel(ctx)
				pulls.Go(func() { p.pullWithRetry(cluster, w) })
			}
		}
		for _, o := range p.offers {
			pulls.Go(func() { p.copyFrom(o) })
		}
		p.offers = nil
		p.mu.Unlock()
		if !wake.Wait(ctx, p.wake) {
			return nil
		}
	}
}

// pullWithRetry pulls a part until it is as new as wanted, or until the last attempt.
func (p *Puller) pullWithRetry(cluster string, w *request) {
	defer w.cancel()
	for {
		select {
		case <-w.ctx.Done():
			return
		case p.slots <- struct{}{}:
		}
		p.mu.Lock()
		w.started = true
		tried := *w
		p.mu.Unlock()
		a := Attempt{Cluster: cluster, Hint: tried.hint, Number: tried.attempt}
		applied, err := p.pull(w.ctx, a)
		<-p.slots
		if w.ctx.Err() != nil {
			return
		}
		last := p.Source.Ended(a, applied, err)
		pause, again := p.planRetry(cluster, w, tried, err, last)
		if !again || !backoff.Sleep(w.ctx, max(pause, p.store.ThrottledFor(cluster))) {
			return
		}
	}
}

// planRetry decides whether and when to retry. If not, it removes the request.
func (p *Puller) planRetry(cluster string, w *request, tried request, err error, last bool) (pause time.Duration, again bool) {
	h := p.store.Head(cluster)
	denied := !p.store.Accepts(cluster)
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.ended.Notify()
	if err == nil || denied {
		delete(p.partial, cluster)
	}
	if err == nil && h != nil {
		w.have = h.Version()
	}
	switch {
	case err == nil && h != nil && !w.have.Less(w.version), denied:
	case w.version != tried.version:
		w.attempt = 0
		return minBackoff, true
	case !last:
		w.attempt++
		pause = backoff.Delay(minBackoff, maxBackoff, tried.attempt)
		return pause/2 + rand.N(pause/2), true // spreads peers that began at the same time
	}
	if p.requests[cluster] == w {
		delete(p.requests, cluster)
	}
	return 0, false
}

// pull makes one attempt.
func (p *Puller) pull(ctx context.Context, a Attempt) (applied bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, rpc.PullTimeout)
	defer cancel()
	p.mu.Lock()
	base := p.partial[a.Cluster]
	p.mu.Unlock()
	if base == nil {
		_, base = p.store.Get(a.Cluster)
	}
	h, got, err := p.Source.Fetch(ctx, a, base)
	if err != nil {
		// Of a pull and a copy of one part, the slower one breaks off.
		if have := p.store.Head(a.Cluster); got != nil && (have == nil || have.Version() != h.Version()) {
			p.mu.Lock()
			p.partial[a.Cluster] = got
			p.mu.Unlock()
		}
		return false, err
	}
	result, err := p.store.Adopt(h, got)
	return result == store.Applied, err
}

// From pulls the buckets that differ from base from a peer.
func From(ctx context.Context, conn grpc.ClientConnInterface, s *store.Store, a Attempt, base *part.Part) (*part.Head, *part.Part, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // which ends a stream that is not read to its end
	stream, err := wire.NewReplicaClient(conn).Pull(ctx, &wire.PullRequest{Cluster: a.Cluster, BucketPrefixes: base.Prefixes()})
	if err != nil {
		return nil, nil, err
	}
	h, p, err := s.Receive(base, func() (*wire.PullResponse, error) {
		m, err := stream.Recv()
		if claim, _ := part.ReadHead(m.GetHead()); a.Copy && claim.GetBytes() > smallPart {
			return nil, errGrown
		}
		return m, err
	})
	if h != nil && h.Cluster != a.Cluster {
		return nil, nil, fmt.Errorf("answer is about %s: %w", h.Cluster, part.ErrMalformed)
	}
	return h, p, err
}
