package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/pkg/loop"
	"github.com/isthmus-dns/isthmus/tunnel/relay/wire"
)

// This file has a private cluster's end. Such a cluster accepts no inbound connections, so each of its tunnel Pods attaches to
// each relay: it keeps a connection open, and reads signals on it. When a remote tunnel wants a link (a TLS connection between
// two tunnels), the relay signals a token, and the Pod dials back: it opens a new connection, and answers with the token.
//
// A relay is known by its cluster's name, which another cluster may take over. That is called a replacement. It shows as a change
// of the incarnation, which tells apart the clusters that have had one name.

const (
	// firstRetry is doubled with each attempt to attach that fails, up to lastRetry.
	firstRetry, lastRetry = 100 * time.Millisecond, 2 * time.Second
	// maxDialBacks bounds the dial-backs that are under way for one attachment.
	maxDialBacks = 256
	// dialBackAttempts allows for refusals. A load balancer may give the answer to any replica of the relay, not only to the one
	// that sent the token. If the receiving replica does not know the sender as a sibling yet, it refuses the answer.
	dialBackAttempts = 3
	// leavingInterval is the least time between two calls of Private.Leaving for a relay. A hostile relay could signal constantly.
	leavingInterval = 10 * time.Second
	// leavingDelay precedes each call, so that the call covers the links that were being set up through the leaving replica.
	leavingDelay = time.Second
)

// Private keeps a private cluster's tunnel attached to its relays.
type Private struct {
	Client        *Client
	IncarnationOf Incarnations
	// Relays returns the names of the current relays.
	Relays func() []string
	// Hops returns the addresses of a relay.
	Hops func(relay string) []Hop
	// Accept takes over a connection from a remote tunnel, which has not authenticated yet.
	Accept func(net.Conn)
	// Leaving is called when the links through a relay should be replaced: one of its replicas shuts down, or another cluster
	// has taken its name. Events within leavingInterval of a call are merged into a later call. It may be nil.
	Leaving    func(relay string)
	Logger     *slog.Logger
	Registerer prometheus.Registerer

	attached      sync.Map // relay name → bool
	attachedGauge *prometheus.GaugeVec
}

// IsAttached reports whether remote clusters can reach this tunnel through a relay.
func (p *Private) IsAttached(relay string) bool {
	attached, _ := p.attached.Load(relay)
	return attached == true
}

func (p *Private) setAttached(relay string, attached bool) {
	p.attached.Store(relay, attached)
	if attached {
		p.attachedGauge.WithLabelValues(relay).Set(1)
	} else {
		p.attachedGauge.WithLabelValues(relay).Set(0)
	}
}

// Run follows the list of relays until ctx ends. Connections that were passed to Accept stay open.
func (p *Private) Run(ctx context.Context) {
	p.attachedGauge = promauto.With(p.Registerer).NewGaugeVec(prometheus.GaugeOpts{
		Name: "isthmus_relay_attached",
		Help: "1 if this tunnel of a private cluster is attached to the relay, so that others reach it there, else 0.",
	}, []string{"relay"})

	var goroutines sync.WaitGroup
	defer goroutines.Wait()
	running := map[string]context.CancelFunc{} // by relay
	for ctx.Err() == nil {
		relays := p.Relays()
		for relay, stop := range running {
			if !slices.Contains(relays, relay) {
				stop()
				delete(running, relay)
			}
		}

		for _, relay := range relays {
			if running[relay] == nil {
				running[relay] = p.startRelay(ctx, relay, &goroutines)
			}
		}
		loop.Tick(ctx, time.Second)
	}
}

// startRelay starts the three goroutines for one relay. Two of them send on the channel leaving when the links through the relay
// should be replaced:
//
//   - keepAttached, when the relay signals that one of its replicas is shutting down.
//   - reportReplacements, when another cluster has taken the relay's name.
//
// The third, callLeaving, receives from the channel, and calls Private.Leaving.
func (p *Private) startRelay(ctx context.Context, relay string, goroutines *sync.WaitGroup) (stop context.CancelFunc) {
	ctx, stop = context.WithCancel(ctx)
	leaving := make(chan struct{}, 1)
	goroutines.Go(func() { p.keepAttached(ctx, relay, leaving) })
	goroutines.Go(func() { p.reportReplacements(ctx, relay, leaving) })
	goroutines.Go(func() { p.callLeaving(ctx, relay, leaving) })
	return stop
}

// keepAttached attaches to a relay, and again after each failure, until ctx ends.
func (p *Private) keepAttached(ctx context.Context, relay string, leaving chan<- struct{}) {
	defer p.attachedGauge.DeleteLabelValues(relay)
	defer p.attached.Delete(relay)

	failures := 0
	for attempt := 0; ctx.Err() == nil; attempt++ {
		p.setAttached(relay, false)
		began := time.Now()
		err := errors.New("its tunnel has no known address")
		if hops := p.Hops(relay); len(hops) > 0 {
			first := attempt % len(hops) // each attempt begins with another address
			err = p.attach(ctx, slices.Concat(hops[first:], hops[:first]), leaving)
		}
		if ctx.Err() == nil {
			p.Logger.Warn("not attached to relay", "relay", relay, "error", err)
		}

		if time.Since(began) > detachAfter { // only quick failures in a row need a backoff
			failures = 0
		}
		loop.Sleep(ctx, loop.Jitter(loop.Backoff(firstRetry, lastRetry, failures)))
		failures++
	}
}

// attach opens an attachment, and serves it until the connection breaks, the relay is replaced, or ctx ends. hops are the addresses
// of one relay, and must not be empty.
func (p *Private) attach(ctx context.Context, hops []Hop, leaving chan<- struct{}) error {
	attached, detach := context.WithCancel(ctx)
	defer detach()

	// Detach when another cluster takes the relay's name, so that the next attempt goes to that cluster.
	go func() {
		defer detach()
		p.awaitReplacement(attached, hops[0].Relay, hops[0].Incarnation)
	}()

	trustChanged := p.Client.Identity.Changed() // before the handshake, so that no revocation is missed

	// Open starts further attempts while the earlier ones are late. They take the addresses in turn.
	conn, err := Open(attached, func(ctx context.Context, i int) (*acceptedConn, error) {
		request := &wire.Request{Operation: &wire.Request_Attach{Attach: true}}
		return p.Client.request(ctx, hops[i%len(hops)], request)
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(attached, func() { _ = conn.Close() })()

	p.setAttached(conn.via.Relay, true)
	p.Logger.Info("attached to relay", "relay", conn.via.Relay, "address", conn.via.Addr)

	// Pass ctx instead of attached, so that dial-backs which are under way outlast the attachment.
	return p.serveSignals(ctx, conn, trustChanged, leaving)
}

// serveSignals acts on the relay's signals until the connection breaks, or the relay is no longer trusted. A signal is a
// request for a dial-back, the notice that a replica is leaving, or else a ping.
func (p *Private) serveSignals(ctx context.Context, conn *acceptedConn, trustChanged <-chan struct{}, leaving chan<- struct{}) error {
	dialBacks := make(chan struct{}, maxDialBacks) // has an element for each one that is under way
	var sentIncarnation discovery.Incarnation      // what sendPong has last told the relay
	for {
		// The relay counts as lost if its next ping is late by detachAfter and two round trips.
		signal := &wire.Signal{}
		_ = conn.SetDeadline(time.Now().Add(pingInterval + detachAfter + 2*conn.roundTrip))
		err := readMessage(conn.secured, signal)
		isPing := signal.GetDialBack() == nil && !signal.GetLeaving()
		if err == nil && isPing {
			err = p.sendPong(conn, signal, &sentIncarnation)
		}

		// Check the trust before acting on a signal. Pings ensure that this happens every few seconds.
		select {
		case <-trustChanged:
			trustChanged = p.Client.Identity.Changed()
			err = errors.Join(err, p.Client.Identity.Trusts(conn.secured.ConnectionState()))
		default:
		}
		if err != nil {
			return fmt.Errorf("connection lost: %w", withoutAddresses(err))
		}

		if signal.GetLeaving() {
			loop.Notify(leaving)
		}
		if signal.GetDialBack() != nil && len(dialBacks) < maxDialBacks { // further requests are dropped
			dialBacks <- struct{}{}
			go func() {
				defer func() { <-dialBacks }()
				p.dialBack(ctx, conn.via, signal.GetDialBack())
			}()
		}
	}
}

// sendPong sends a ping back. It adds the local cluster's incarnation if that differs from the one that was sent last.
func (p *Private) sendPong(conn *acceptedConn, ping *wire.Signal, sent *discovery.Incarnation) error {
	if local := p.IncarnationOf.get(p.Client.Identity.ID().Cluster); local != *sent {
		*sent = local
		ping.Uid, ping.Instance = local.UID, local.Instance
	}
	return writeMessage(conn.secured, ping)
}

// dialBack opens the connection that the relay has asked for, and passes it to Accept. It retries only refusals.
func (p *Private) dialBack(ctx context.Context, via Hop, token []byte) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	for range dialBackAttempts {
		conn, err := p.Client.stream(ctx, via, &wire.Request{Operation: &wire.Request_Answer{Answer: token}})
		if err == nil {
			p.Accept(conn)
			return
		}
		if !errors.As(err, new(refusal)) {
			p.Logger.Warn("dial-back to relay failed", "relay", via.Relay, "error", err)
			return
		}
	}
}

// reportReplacements sends on leaving after each replacement of a relay, until ctx ends. It also runs while the tunnel is detached,
// because links outlast an attachment.
func (p *Private) reportReplacements(ctx context.Context, relay string, leaving chan<- struct{}) {
	for {
		p.awaitReplacement(ctx, relay, p.IncarnationOf.get(relay))
		if ctx.Err() != nil {
			return
		}
		loop.Notify(leaving)
	}
}

// awaitReplacement returns when a relay's name has passed from the known incarnation to another cluster, or ctx ends.
func (p *Private) awaitReplacement(ctx context.Context, relay string, known discovery.Incarnation) {
	for loop.Sleep(ctx, time.Second) {
		current := p.IncarnationOf.get(relay)
		if current.Contradicts(known) {
			return
		}
		known = cmp.Or(current, known) // the incarnation, or its field Instance, may have become known
	}
}

// callLeaving calls Leaving after each receive from leaving, at most once per leavingInterval, until ctx ends.
func (p *Private) callLeaving(ctx context.Context, relay string, leaving <-chan struct{}) {
	if p.Leaving == nil {
		return
	}
	for loop.Wait(ctx, leaving) {
		if !loop.Sleep(ctx, leavingDelay) {
			return
		}
		p.Leaving(relay)
		loop.Sleep(ctx, leavingInterval-leavingDelay)
	}
}
