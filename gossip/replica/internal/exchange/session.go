package exchange

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/isthmus-dns/isthmus/gossip/part"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/rpc"
	"github.com/isthmus-dns/isthmus/gossip/replica/internal/store"
	"github.com/isthmus-dns/isthmus/gossip/replica/wire"
)

// sessionQueue is how many messages may wait for a peer. One that is further behind attaches again, and copies all heads.
const sessionQueue = 2048

var (
	errSessionEnded = errors.New("the session has ended")
	errTooSlow      = errors.New("too many messages are waiting")
)

// sessionStream is either end of the RPC Attach.
type sessionStream interface {
	Send(*wire.SessionMessage) error
	Recv() (*wire.SessionMessage, error)
}

// session connects a watcher of a private cluster with one of a relay. It loses no message.
type session struct {
	peer rpc.Peer
	ctx  context.Context
	end  context.CancelCauseFunc

	queue  chan *wire.SessionMessage
	pieces chan *wire.SessionMessage // of a pull; unbuffered, so that they never fill the queue

	// At the private cluster:
	conn *grpc.ClientConn
	tls  *tls.ConnectionState // nil without TLS

	// At the relay:
	pulling chan struct{} // capacity 1
	pull    atomic.Pointer[sessionPull]
}

// sessionPull is a pull that waits for its pieces.
type sessionPull struct {
	id     uint64
	pieces chan *wire.SessionMessage
	done   chan struct{}
}

func newSession(ctx context.Context, peer rpc.Peer) *session {
	s := &session{
		peer: peer, queue: make(chan *wire.SessionMessage, sessionQueue), pieces: make(chan *wire.SessionMessage), pulling: make(chan struct{}, 1),
	}
	s.ctx, s.end = context.WithCancelCause(ctx)
	return s
}

func sessionMessage(msg []byte) *wire.SessionMessage {
	return &wire.SessionMessage{Body: &wire.SessionMessage_Message{Message: msg}}
}

func memberMessage(name string) *wire.SessionMessage {
	return &wire.SessionMessage{Body: &wire.SessionMessage_Member{Member: name}}
}

// send queues a message without waiting.
func (s *session) send(m *wire.SessionMessage) {
	select {
	case s.queue <- m:
	default:
		s.end(errTooSlow)
	}
}

// run sends and receives until the session ends, and returns why it did.
func (s *session) run(stream sessionStream, handle func(*wire.SessionMessage)) error {
	go func() { // it ends with the stream
		for s.ctx.Err() == nil {
			m, err := stream.Recv()
			if err != nil {
				s.end(err)
				return
			}
			handle(m)
		}
	}()
	for {
		var m *wire.SessionMessage
		select {
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case m = <-s.queue:
		case m = <-s.pieces:
		}
		if err := stream.Send(m); err != nil && !errors.Is(err, io.EOF) { // Recv has the reason for that one
			s.end(err)
		}
	}
}

// fetch pulls a part from the private cluster, one at a time.
func (s *session) fetch(ctx context.Context, to *store.Store, cluster string, base *part.Part) (*part.Head, *part.Part, error) {
	select {
	case s.pulling <- struct{}{}:
		defer func() { <-s.pulling }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	pull := &sessionPull{id: rand.Uint64(), pieces: make(chan *wire.SessionMessage), done: make(chan struct{})}
	s.pull.Store(pull)
	defer close(pull.done)
	s.send(&wire.SessionMessage{PullId: pull.id, Body: &wire.SessionMessage_Pull{Pull: &wire.PullRequest{Cluster: cluster, BucketPrefixes: base.Prefixes()}}})
	h, p, err := to.Receive(base, func() (*wire.PullResponse, error) {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-s.ctx.Done():
			return nil, errSessionEnded
		case m := <-pull.pieces:
			if m.GetPiece() != nil {
				return m.GetPiece(), nil
			}
			if m.GetPullEnd() != "" {
				return nil, fmt.Errorf("%.200q", m.GetPullEnd())
			}
			return nil, io.EOF
		}
	})
	if h != nil && h.Cluster != cluster {
		return nil, nil, fmt.Errorf("%s: answer is about %s: %w", s.peer.Name, h.Cluster, part.ErrMalformed)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", s.peer.Name, err)
	}
	return h, p, err
}

// deliverPiece passes a message to the pull that it belongs to. It reports whether there was one.
func (s *session) deliverPiece(m *wire.SessionMessage) bool {
	pull := s.pull.Load()
	if pull == nil || pull.id != m.GetPullId() {
		return false
	}
	select {
	case pull.pieces <- m:
		return true
	case <-pull.done:
		return false
	}
}

// servePull answers the relay's pull until ctx ends.
func (s *session) servePull(ctx context.Context, from *store.Store, request *wire.SessionMessage) {
	send := func(m *wire.SessionMessage) error {
		m.PullId = request.GetPullId()
		select {
		case s.pieces <- m:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	end := &wire.SessionMessage_PullEnd{}
	if h, p := from.Get(request.GetPull().GetCluster()); h == nil {
		end.PullEnd = "the cluster is not known here"
	} else if err := p.Send(h, request.GetPull().GetBucketPrefixes(), func(piece *wire.PullResponse) error {
		return send(&wire.SessionMessage{Body: &wire.SessionMessage_Piece{Piece: piece}})
	}); err != nil {
		end.PullEnd = err.Error()
	}
	_ = send(&wire.SessionMessage{Body: end}) // the relay's pull has a timeout
}

// sessions are those with relays at a private cluster, and those with private clusters at a relay. No cluster is both.
type sessions struct {
	mu     sync.RWMutex
	byName map[string]*session
}

// add registers a session until it ends. It replaces one of the same member.
func (all *sessions) add(s *session) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byName == nil {
		all.byName = map[string]*session{}
	}
	if old := all.byName[s.peer.Name]; old != nil {
		old.end(errors.New("another session has the same member name"))
	}
	all.byName[s.peer.Name] = s
	context.AfterFunc(s.ctx, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if all.byName[s.peer.Name] == s {
			delete(all.byName, s.peer.Name)
		}
	})
}

func (all *sessions) get(member string) *session {
	all.mu.RLock()
	defer all.mu.RUnlock()
	return all.byName[member]
}

// each calls a function that must not wait.
func (all *sessions) each(f func(*session)) {
	all.mu.RLock()
	defer all.mu.RUnlock()
	for _, s := range all.byName {
		f(s)
	}
}

func (all *sessions) peers() (peers []rpc.Peer) {
	all.each(func(s *session) { peers = append(peers, s.peer) })
	return peers
}

// SessionPeers returns the watchers with which this one has a session.
func (x *Exchange) SessionPeers() []rpc.Peer { return x.sessions.peers() }
