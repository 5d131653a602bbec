package tunnel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/pkg/dial"
	"github.com/isthmus-dns/isthmus/tunnel/report"
)

// This file serves a tunnel Pod's /healthz and /readyz.
//
// A rollout must not replace a working Pod by a worse one. So a new Pod compares itself with its ready siblings. It stays unready
// while a sibling is better in one of two ways:
//
//   - The new Pod's table lacks the records of some remote clusters, and the sibling's table is complete. The sibling shows that in
//     a header of /healthz.
//   - The cluster is private, so that it reaches remote clusters only through relays. The new Pod is not attached (connected) to
//     some relay, and the sibling is.
//
// If no sibling is better, the Pod becomes ready despite such a defect, because local services need it. Readiness is final.

// partialHeader is set on /healthz while the table lacks clusters.
const partialHeader = "Isthmus-Table-Partial"

// siblingsTimeout bounds one comparison with all siblings, and is within the 5 s of the readiness probe. Tests raise it, because
// a busy machine can exceed it.
var siblingsTimeout = 3 * time.Second

// serveHealth always succeeds. Its headers tell siblings and watchers how complete and how old the table is.
func (s *Server) serveHealth(w http.ResponseWriter, _ *http.Request) {
	if !s.subscriber.Table().Complete() {
		w.Header().Set(partialHeader, "true")
	}
	w.Header().Set(report.AgeHeader, strconv.Itoa(int(s.freshness.age().Seconds())))
	w.Header().Set(report.UptimeHeader, strconv.Itoa(int(time.Since(s.freshness.started).Seconds())))
	_, _ = fmt.Fprintln(w, "ok")
}

func (s *Server) serveReady(w http.ResponseWriter, r *http.Request) {
	if err := s.checkReady(r.Context()); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = fmt.Fprintln(w, "ok")
}

// checkReady returns why the Pod must get no clients yet. Once it is ready, it stays so.
func (s *Server) checkReady(ctx context.Context) error {
	if err := s.process.Ready(); err != nil {
		return err
	}
	if s.wasReady.Load() {
		return nil
	}

	if s.isRetiredWithoutRecords() {
		return errors.New("the local cluster was retired before this process got its records")
	}
	if err := s.compareWithSiblings(ctx); err != nil {
		return err
	}
	s.wasReady.Store(true)
	return nil
}

// isRetiredWithoutRecords reports whether the local cluster is retired, and the table lacks its records. A Pod that got those
// records before the retirement keeps them, and can still serve local clients.
func (s *Server) isRetiredWithoutRecords() bool {
	local := s.identity.ID().Cluster
	return s.subscriber.Retired(local) && discovery.FindCluster(*s.subscriber.Table().Records(), local) == nil
}

// compareWithSiblings returns an error if a sibling is better than this Pod.
func (s *Server) compareWithSiblings(ctx context.Context) error {
	isPartial := !s.subscriber.Table().Complete()
	detached := slices.DeleteFunc(s.process.private.Relays(), s.process.private.IsAttached) // the relays that this Pod does not reach
	if !isPartial && len(detached) == 0 {
		return nil
	}

	_, port, _ := net.SplitHostPort(s.http.Addr().String()) // all replicas use the same port
	return s.checkSiblings(ctx, func(ctx context.Context, host string) (advantage error) {
		address := net.JoinHostPort(host, port)
		if isPartial && hasCompleteTable(ctx, address) {
			return fmt.Errorf("the watchers lack the records of remote clusters, which the tunnel Pod %s still has: "+
				"run `isthmus status`", host)
		}
		if len(detached) > 0 && s.siblingRelays.checkAttached(ctx, address, detached) {
			return fmt.Errorf("not attached to %s, unlike the tunnel Pod %s: check the proxy and the firewall",
				strings.Join(detached, ", "), host)
		}
		return nil
	})
}

// hasCompleteTable reports whether the sibling at an address responds, and has the records of all clusters.
func hasCompleteTable(ctx context.Context, address string) bool {
	health := report.FetchHealth(ctx, address)
	return health != nil && health.Get(partialHeader) == ""
}

// advantageFinder returns in which respect the sibling at a host is better than this Pod, or nil if it finds none before ctx ends.
type advantageFinder = func(ctx context.Context, host string) error

// comparison is the result for one sibling.
type comparison struct {
	advantage   error // nil if none was found
	hasAccepted bool  // it has accepted a connection, as a sibling on a dead node does not
	hasTimedOut bool
}

// checkSiblings compares this Pod with all siblings at once, and returns why it must stay unready.
//
// A dead sibling must not keep this Pod unready, but one slow response must not release a bad rollout either. So a sibling that
// accepts a connection and then times out postpones readiness by one probe. Not by more: a frozen process accepts connections too.
func (s *Server) checkSiblings(ctx context.Context, find advantageFinder) error {
	siblings := s.siblings.get(ctx)
	limited, cancel := context.WithTimeout(ctx, siblingsTimeout)
	defer cancel()

	results := make(chan comparison, len(siblings))
	for _, sibling := range siblings {
		host, _, _ := net.SplitHostPort(sibling)
		go func() { results <- traceComparison(limited, host, find) }()
	}

	hasSlowSibling := false
	for range siblings {
		switch c := <-results; {
		case c.advantage != nil:
			s.hadSlowSibling.Store(false) // this probe has a result, so the next slow one is the first in a row
			return c.advantage
		case c.hasAccepted && c.hasTimedOut:
			hasSlowSibling = true
		}
	}

	// If the caller has hung up, the comparisons were cancelled and prove nothing. This probe then does not count.
	if ctx.Err() != nil {
		return ctx.Err()
	}

	hadSlowSibling := s.hadSlowSibling.Swap(hasSlowSibling)
	if hasSlowSibling && !hadSlowSibling {
		return errors.New("another tunnel Pod responds too slowly for a comparison: the next probe tries again")
	}
	return nil
}

// traceComparison calls find for one sibling, and observes how far its HTTP requests get.
func traceComparison(ctx context.Context, host string, find advantageFinder) comparison {
	var hasAccepted atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { hasAccepted.Store(true) }}
	advantage := find(httptrace.WithClientTrace(ctx, trace), host)
	return comparison{advantage: advantage, hasAccepted: hasAccepted.Load(), hasTimedOut: ctx.Err() != nil}
}

// siblingsTTL is how long a lookup of the siblings is used, and how long it may take.
const siblingsTTL = time.Second

// siblings resolves the addresses of the tunnel's other replicas. It keeps the last ones while DNS fails.
type siblings struct {
	names []string // host:port; they resolve to all replicas, including this one
	self  net.Addr // where this replica listens

	mu         sync.Mutex // held during a lookup, so that concurrent callers share it
	addrs      []string
	resolvedAt time.Time
}

// get returns the siblings' addresses as IP:port.
func (s *siblings) get(ctx context.Context) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.resolvedAt) < siblingsTTL {
		return s.addrs
	}

	// Other callers get the result too, so this one's cancellation must not spoil it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), siblingsTTL)
	defer cancel()
	replicas, err := s.resolve(ctx)
	s.resolvedAt = time.Now()
	if err != nil && len(replicas) == 0 {
		return s.addrs
	}

	s.addrs = nil
	for _, replica := range slices.DeleteFunc(replicas, s.isSelf) {
		s.addrs = append(s.addrs, replica.String())
	}
	return s.addrs
}

// resolve returns the addresses of all replicas. If only some names fail, it returns both addresses and an error.
func (s *siblings) resolve(ctx context.Context) (replicas []netip.AddrPort, failures error) {
	for _, name := range s.names {
		addrs, err := gossip.Resolve(ctx, dial.SystemResolver, name)
		failures = errors.Join(failures, err)

		// Use only one IP family, because a Pod with two is one replica.
		for _, addr := range addrs {
			if addr.Addr().Is4() == addrs[0].Addr().Is4() {
				replicas = append(replicas, addr)
			}
		}
	}
	return replicas, failures
}

// isSelf reports whether this replica listens at an address.
func (s *siblings) isSelf(at netip.AddrPort) bool {
	listening, ok := s.self.(*net.TCPAddr)
	if !ok || listening.Port != int(at.Port()) {
		return false
	}

	interfaceAddrs, _ := net.InterfaceAddrs() // without them, this replica only sends itself a needless request
	return slices.ContainsFunc(interfaceAddrs, func(a net.Addr) bool {
		local, ok := a.(*net.IPNet)
		if !ok || !local.IP.Equal(at.Addr().AsSlice()) {
			return false
		}
		return listening.IP.IsUnspecified() || listening.IP.Equal(local.IP)
	})
}

const (
	// attachedMetric shows to which relays a tunnel is attached. Keep its name: a sibling of another version reads and serves it.
	attachedMetric = "isthmus_relay_attached"
	// maxMetricsBytes is how much of a sibling's /metrics is read. attachedMetric comes far earlier: metrics are sorted by name,
	// and those with many series begin with isthmus_tunnel.
	maxMetricsBytes = 1 << 20
	// siblingRelayTTL is how long a sibling's attachment still counts after it was last seen. A relay's restart detaches all
	// siblings for a moment, in which a broken Pod must not become ready.
	siblingRelayTTL = 30 * time.Second
)

// siblingTransport is used without an http.Client, so that no redirect is followed. It ignores the proxy of the environment.
var siblingTransport = &http.Transport{DisableKeepAlives: true, MaxResponseHeaderBytes: 4 << 10}

// siblingRelays reads from the siblings' metrics to which relays they are attached, and remembers that from one readiness probe to
// the next.
type siblingRelays struct {
	reachedAt sync.Map // relay name → the time.Time when any sibling was last seen attached to it
}

// checkAttached queries the sibling at an address, and reports whether it counts as attached to one of the relays.
func (r *siblingRelays) checkAttached(ctx context.Context, address string, relays []string) bool {
	if isAttachedNow := r.recordAttachments(fetchMetrics(ctx, address), relays); isAttachedNow {
		return true
	}
	if !slices.ContainsFunc(relays, r.wasReachedRecently) {
		return false
	}

	// The relay may only be restarting, so each sibling counts unless it has gone. A timeout of either request is no proof of that.
	responds := report.FetchHealth(ctx, address) != nil
	hasTimedOut := ctx.Err() != nil
	return responds || hasTimedOut
}

// recordAttachments remembers to which of the relays a sibling is attached, according to its metrics.
func (r *siblingRelays) recordAttachments(metrics string, relays []string) (foundAny bool) {
	for _, relay := range relays {
		if strings.Contains(metrics, fmt.Sprintf("\n%s{relay=%q} 1\n", attachedMetric, relay)) {
			r.reachedAt.Store(relay, time.Now())
			foundAny = true
		}
	}
	return foundAny
}

func (r *siblingRelays) wasReachedRecently(relay string) bool {
	at, found := r.reachedAt.Load(relay)
	return found && time.Since(at.(time.Time)) < siblingRelayTTL
}

// fetchMetrics returns the beginning of a tunnel Pod's /metrics, or "" if it does not respond.
func fetchMetrics(ctx context.Context, address string) string {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		return ""
	}
	response, err := siblingTransport.RoundTrip(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()

	text, _ := io.ReadAll(io.LimitReader(response.Body, maxMetricsBytes)) // what has arrived may suffice
	return string(text)
}
