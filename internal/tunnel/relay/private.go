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
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

const (
	// firstRetry is doubled with each attempt to attach that fails, up to lastRetry.
	firstRetry, lastRetry = 100 * time.Millisecond, 2 * time.Second
	// maxAnswers bounds the dial-backs for one relay that are under way.
	maxAnswers = 256
	// answerAttempts allows for a replica of the relay that does not know the waiting one yet.
	answerAttempts = 3
	// leavingInterval is the least time between calls of Leaving for a relay, which could be hostile.
	leavingInterval = 10 * time.Second
	// leavingDelay precedes a call, so that it covers the links that were being set up through the replica.
	leavingDelay = time.Second
)

// Private keeps a private cluster's tunnel attached to its relays.
type Private struct {
	Client        *Client
	IncarnationOf Incarnations
	// Relays returns the current relays, and Hops the addresses of one.
	Relays func() []string
	Hops   func(relay string) []Hop
	// Accept takes over a connection from a remote tunnel, which has not authenticated yet.
	Accept func(net.Conn)
	// Leaving is called when a replica of a relay shuts down or the relay is replaced, and may be nil. Signals that come too fast
	// are merged into a later call.
	Leaving    func(relay string)
	Logger     *slog.Logger
	Registerer prometheus.Registerer

	attached      sync.Map // relay name → bool
	attachedGauge *prometheus.GaugeVec
}

// IsAttached reports whether others reach this tunnel at a relay.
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

// Run returns when ctx ends. Connections that were passed to Accept stay open.
func (p *Private) Run(ctx context.Context) {
	p.attachedGauge = promauto.With(p.Registerer).NewGaugeVec(prometheus.GaugeOpts{
		Name: "isthmus_relay_attached", Help: "1 if this tunnel of a private cluster is attached to the relay, so that others reach it there, else 0.",
	}, []string{"relay"})
	var all sync.WaitGroup
	defer all.Wait()
	running := map[string]context.CancelFunc{}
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
				attaching, stop := context.WithCancel(ctx)
				running[relay] = stop
				leaving := make(chan struct{}, 1)
				all.Go(func() { p.keepAttached(attaching, relay, leaving) })
				all.Go(func() { p.reportReplacements(attaching, relay, leaving) })
				all.Go(func() {
					for p.Leaving != nil && wake.Wait(attaching, leaving) && backoff.Sleep(attaching, leavingDelay) {
						p.Leaving(relay)
						backoff.Sleep(attaching, leavingInterval-leavingDelay)
					}
				})
			}
		}
		backoff.Sleep(ctx, time.Second)
	}
}

func (p *Private) keepAttached(ctx context.Context, relay string, leaving chan<- struct{}) {
	defer p.attachedGauge.DeleteLabelValues(relay)
	defer p.attached.Delete(relay)

	for attempt, failures := 0, 0; ctx.Err() == nil; attempt, failures = attempt+1, failures+1 {
		p.setAttached(relay, false)
		began, err := time.Now(), errors.New("its tunnel has no known address")
		if hops := p.Hops(relay); len(hops) > 0 {
			err = p.attach(ctx, slices.Concat(hops[attempt%len(hops):], hops[:attempt%len(hops)]), leaving)
		}
		if ctx.Err() == nil {
			p.Logger.Warn("not attached to relay", "relay", relay, "error", err)
		}
		if time.Since(began) > detachAfter {
			failures = 0
		}
		backoff.Sleep(ctx, backoff.Jitter(backoff.Delay(firstRetry, lastRetry, failures)))
	}
}

// reportReplacements signals each replacement of a relay until ctx ends, also while detached: links outlast an attachment.
func (p *Private) reportReplacements(ctx context.Context, relay string, leaving chan<- struct{}) {
	for {
		p.awaitReplacement(ctx, Hop{Relay: relay, Incarnation: p.IncarnationOf.get(relay)})
		if ctx.Err() != nil {
			return
		}
		wake.Notify(leaving)
	}
}

// awaitReplacement returns when a relay's name has passed to another cluster, or ctx ends.
func (p *Private) awaitReplacement(ctx context.Context, via Hop) {
	for known := via.Incarnation; backoff.Sleep(ctx, time.Second); {
		current := p.IncarnationOf.get(via.Relay)
		if current.Contradicts(known) {
			return
		}
		known = cmp.Or(current, known) // an upgrade adds the instance
	}
}

// attach dials back for a relay until the connection breaks, the relay is replaced, or ctx ends.
func (p *Private) attach(ctx context.Context, hops []Hop, leaving chan<- struct{}) error {
	attached, detach := context.WithCancel(ctx) // dial-backs that are under way outlast it
	defer detach()
	go func() {
		defer detach()
		p.awaitReplacement(attached, hops[0])
	}()

	conn, err := Open(attached, func(ctx context.Context, i int) (*accepted, error) {
		return p.Client.request(ctx, hops[i%len(hops)], &wire.Request{Operation: &wire.Request_Attach{Attach: true}, Quiet: true})
	})
	if err != nil {
		return err
	}
	via := conn.via
	defer conn.Close()
	defer context.AfterFunc(attached, func() { _ = conn.Close() })()
	p.setAttached(via.Relay, true)
	p.Logger.Info("attached to relay", "relay", via.Relay, "address", via.Addr)
	answering := make(chan struct{}, maxAnswers)
	var named discovery.Incarnation // ours, as the relay knows it
	for trusted := p.Client.Identity.Changed(); ; {
		signal := &wire.Signal{}
		_ = conn.SetDeadline(time.Now().Add(pingIntervalFor(conn.response.GetQuiet()) + detachAfter + 2*conn.roundTrip))
		err := readMessage(conn.secured, signal)
		if err == nil && signal.GetDialBack() == nil && !signal.GetLeaving() {
			if own := p.IncarnationOf.get(p.Client.Identity.ID().Cluster); own != named {
				named = own
				signal.Uid, signal.Instance = own.UID, own.Instance
			}
			err = writeMessage(conn.secured, signal)
		}
		select {
		case <-trusted:
			trusted = p.Client.Identity.Changed()
			err = errors.Join(err, p.Client.Identity.Trusts(conn.secured.ConnectionState()))
		default:
		}
		if err != nil {
			return fmt.Errorf("connection lost: %w", withoutAddresses(err))
		}
		if signal.GetLeaving() {
			wake.Notify(leaving)
		}
		if signal.GetDialBack() != nil && len(answering) < maxAnswers {
			answering <- struct{}{}
			go func() {
				defer func() { <-answering }()
				p.answer(ctx, via, signal.GetDialBack())
			}()
		}
	}
}

func (p *Private) answer(ctx context.Context, via Hop, token []byte) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	for range answerAttempts {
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
