// Package pull fetches the parts of clusters that messages did not bring.
//
// A Puller is told which versions there are. It asks its source until the store has them, or until the source gives up.
// It does not know whom the source asks.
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
)

// Source asks peers for parts.
type Source interface {
	// Fetch gets a part. base is what is there of it. If the answer breaks off, Fetch returns what has come with the
	// error.
	Fetch(ctx context.Context, a Attempt, base *part.Part) (*part.Head, *part.Part, error)
	// Ended is told how each attempt ended, and returns whether it was the last one. applied is false without an error
	// if what came was old.
	Ended(a Attempt, applied bool, err error) (last bool)
}

// Attempt is one try to fetch a part.
type Attempt struct {
	Cluster string
	Hint    Hint
	Number  int  // from 0
	Copy    bool // it is none of the Parallel pulls, and is for the hint's member alone
}

// Hint is the member that told us of a version.
type Hint struct {
	Member string
	Has    bool // it has the part. Otherwise it may have passed on the head alone
}

// Puller is safe for concurrent use.
type Puller struct {
	Source Source
	store  *store.Store
	wake   chan struct{}    // capacity 1: some want or offer is new
	slots  chan struct{}    // capacity Parallel
	ended  discovery.Signal // an attempt has

	mu     sync.Mutex
	wants  map[string]*want // guarded by mu
	offers []offer          // that Run has not begun to copy from; guarded by mu
	// partial are parts that broke off, for the next attempt. What is in them was verified, so they take no more memory
	// than the parts will. They outlive a want that is given up: a large part may need many announcements to come over
	// a slow link.
	partial map[string]*part.Part // guarded by mu
}

// want is a cluster whose part is to be pulled.
type want struct {
	version discovery.Version // at least this new
	hint    Hint
	asked   bool // an attempt has begun
	copied  bool // a copy has begun
	attempt int
	have    discovery.Version // what the last pull that worked has left us with
	ctx     context.Context   // ends when the part is no longer wanted; nil: nobody pulls yet
	cancel  context.CancelFunc
}

const (
	// Parallel bounds the memory of parts that are under way.
	Parallel = 4
	// minPause is doubled with each attempt that fails. A cluster that changes all the time is pulled as often as it
	// would publish small changes.
	minPause = 100 * time.Millisecond
	maxPause = 10 * time.Second
)

// New makes a puller that does nothing before Run.
func New(s *store.Store, from Source) *Puller {
	return &Puller{
		Source: from, store: s, wake: make(chan struct{}, 1), slots: make(chan struct{}, Parallel),
		wants: map[string]*want{}, partial: map[string]*part.Part{},
	}
}

// Want asks for a cluster's part to be pulled until it has a version or a later one. It reports whether that is news,
// and never waits.
func (p *Puller) Want(cluster string, v discovery.Version, from Hint) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.wants[cluster]
	// For an agent, another version may be another cluster's under the same name.
	news := w == nil || w.version.Less(v) || p.store.Follows && w.version != v
	if w == nil {
		w = &want{}
		p.wants[cluster] = w
	}
	// A member that has the part is asked first. So a watcher that starts needs no connection to each cluster.
	if w.asked && news || !w.asked && !w.hint.Has {
		w.hint = from
	}
	if !news {
		return false
	}
	w.version = v
	p.wakeUp()
	return true
}

func (p *Puller) wakeUp() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Wanted returns how many clusters are wanted.
func (p *Puller) Wanted() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.wants)
}

// Stop ends all pulls. Their source is gone.
func (p *Puller) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.wants {
		if w.cancel != nil {
			w.cancel()
		}
	}
	clear(p.wants)
}

// CaughtUp waits until each cluster that is wanted now is as new as it is wanted now, or given up. It returns false if
// ctx ends first.
func (p *Puller) CaughtUp(ctx context.Context) bool {
	p.mu.Lock()
	open := map[*want]discovery.Version{}
	for _, w := range p.wants {
		open[w] = w.version
	}
	p.mu.Unlock()
	for {
		ended := p.ended.Changed()
		p.mu.Lock()
		left := 0
		for _, w := range p.wants {
			if v, awaited := open[w]; awaited && w.have.Less(v) {
				left++
			}
		}
		p.mu.Unlock()
		if left == 0 {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-ended:
		}
	}
}

// Run pulls until ctx ends and its pulls have stopped.
func (p *Puller) Run(ctx context.Context) error {
	var pulls sync.WaitGroup
	defer pulls.Wait()
	for {
		p.mu.Lock()
		for cluster, w := range p.wants {
			if w.ctx == nil {
				w.ctx, w.cancel = context.WithCancel(ctx)
				pulls.Go(func() { p.pursue(cluster, w) })
			}
		}
		for _, o := range p.offers {
			pulls.Go(func() { p.copyFrom(o) })
		}
		p.offers = nil
		p.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil
		case <-p.wake:
		}
	}
}

// pursue pulls a part until it is as new as wanted, or until the last attempt.
func (p *Puller) pursue(cluster string, w *want) {
	defer w.cancel()
	for {
		select {
		case <-w.ctx.Done():
			return
		case p.slots <- struct{}{}:
		}
		p.mu.Lock()
		w.asked = true
		tried := *w
		p.mu.Unlock()
		a := Attempt{Cluster: cluster, Hint: tried.hint, Number: tried.attempt}
		applied, err := p.pull(w.ctx, a)
		<-p.slots
		if w.ctx.Err() != nil {
			return
		}
		last := p.Source.Ended(a, applied, err)
		pause, again := p.judge(cluster, w, tried, err, last)
		if !again {
			return
		}
		select {
		case <-w.ctx.Done():
			return
		case <-time.After(max(pause, p.store.Rests(cluster))):
		}
	}
}

// judge decides after an attempt whether there is another one, and after which pause. It ends the want if not.
func (p *Puller) judge(cluster string, w *want, tried want, err error, last bool) (pause time.Duration, again bool) {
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
		return minPause, true
	case !last:
		w.attempt++
		pause = min(minPause<<min(tried.attempt, 10), maxPause)
		return pause/2 + rand.N(pause/2), true // spreads peers that began at the same time
	}
	if p.wants[cluster] == w {
		delete(p.wants, cluster)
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

// From asks a peer for what differs from base.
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
