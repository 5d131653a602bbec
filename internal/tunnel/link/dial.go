package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
)

const (
	// dialStagger is the delay between the addresses of a cluster (RFC 8305 section 5).
	dialStagger = 250 * time.Millisecond
	// quickHedges is how many attempts follow each other at the pace of a normal dial. After them the delay doubles.
	quickHedges = 8
	// setupTrips is how many round trips a link takes at least: TCP, TLS and the verdict. maxSetupTrips is for a relay and a proxy.
	setupTrips, maxSetupTrips = 3, 10
)

var errOtherIncarnation = errors.New("another cluster of this name answers: point the address to the one that has the name now")

// notMemberError is the refusal of a link by a cluster that does not count ours as a member.
type notMemberError struct{ reason string }

func (e notMemberError) Error() string { return fmt.Sprintf("link refused: %.200q", e.reason) }

// dialTimeout returns when a dial has failed, if the last one took some time.
func dialTimeout(setup time.Duration) time.Duration { return max(FailoverTimeout, 3*setup) }

// dialed is a link, and how long it took.
type dialed struct {
	*Link
	setup time.Duration
}

// dialSession starts a session on the first link that a cluster accepts. setup is how long the last one took, or zero. The first
// attempt may take a minute, in case the path has become slow. Others start beside it, in case it has met a frozen replica.
func (set *Set) dialSession(addrs func() []Peer, setup time.Duration) (*session, time.Duration, error) {
	ctx, cancel := context.WithTimeout(set.Leaving, ConnectTimeout)
	defer cancel()
	l, err := dial.Hedge(ctx, func(i int) time.Duration {
		delay := max(2*setup, dialStagger*time.Duration(len(addrs())))
		if setup == 0 {
			delay, i = max(delay, time.Second), i+quickHedges
		}
		return min(delay<<min(max(i-quickHedges, 0), 8), dialTimeout(setup))
	}, func(ctx context.Context, i int) (dialed, error) {
		if i > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, dialTimeout(setup))
			defer cancel()
		}
		return set.raceAddresses(ctx, addrs())
	})
	if err != nil {
		return nil, 0, err
	}
	if l.Protocol() == Proto {
		set.OnProtocol1(l.Link)
		return nil, 0, ErrProtocol1
	}
	s, err := set.newSession(l.Link, l.setup/setupTrips, yamux.Client)
	return s, max(l.setup, 1), err
}

func (set *Set) raceAddresses(ctx context.Context, addrs []Peer) (dialed, error) {
	return dial.Race(ctx, len(addrs), dialStagger, func(ctx context.Context, i int) (dialed, error) {
		began := time.Now()
		l, err := set.dialAccepted(ctx, addrs[i])
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			set.LogUnreachable(addrs[i], err)
		}
		return dialed{l, time.Since(began)}, err
	})
}

// dialAccepted dials a link. In protocol 2 it also waits for the peer's verdict, because TLS 1.3 gives the client none.
func (set *Set) dialAccepted(ctx context.Context, peer Peer) (*Link, error) {
	l, err := set.Dial(ctx, peer, set.Protocols...)
	if err != nil || l.Protocol() == Proto {
		return l, err
	}
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	r, err := readMessage(l, ParseResponse)
	switch {
	case !stop():
		err = ctx.Err()
	case err == nil && r.Incarnation.Contradicts(peer.Incarnation):
		err = errOtherIncarnation
	case err == nil && r.Status != Accepted && r.Denied:
		err = notMemberError{r.Reason}
	case err == nil && r.Status != Accepted:
		err = fmt.Errorf("link refused: %.200q", r.Reason)
	}
	if err != nil {
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

// LogUnreachable logs why a link to a peer has failed.
func (set *Set) LogUnreachable(peer Peer, err error) {
	if RefusesCertificate(err) {
		set.Log.Warn("cluster refuses our certificate, and its log has the reason", "cluster", peer.Cluster, "address", peer.Addr)
	} else {
		set.Log.Warn("cluster not reached", "cluster", peer.Cluster, "address", peer.Addr, "error", WithoutPorts(err))
	}
}
