package transport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/internal/pkg/backoff"
	"github.com/isthmus-dns/isthmus/internal/pkg/wake"
)

const (
	// maxSiblings bounds the addresses that are probed: two or three watchers, and as many again during a rollout.
	maxSiblings = 16

	// minRefreshInterval limits refreshes, which any client can trigger with an unknown name. refreshInterval is the
	// further wait until a periodic refresh.
	minRefreshInterval = time.Second
	refreshInterval    = 4 * time.Second

	// identifyTimeout bounds one probe within the local cluster.
	identifyTimeout = 2 * time.Second
)

// siblings maps addresses to the local cluster's watchers. DNS supplies the addresses, and an authenticated probe of
// each supplies the name.
type siblings struct {
	t *Transport

	refreshNow chan struct{} // capacity 1: an unknown name was requested

	mu        sync.Mutex
	known     map[netip.AddrPort]string // names, "" if no sibling answers there; at most maxSiblings
	refreshed chan struct{}             // closed when the next refresh ends
}

// run looks for siblings until ctx ends.
func (s *siblings) run(ctx context.Context) {
	for ctx.Err() == nil && len(s.t.cfg.Siblings) > 0 {
		s.refresh(ctx)
		backoff.Sleep(ctx, minRefreshInterval)
		select {
		case <-ctx.Done():
		case <-s.refreshNow:
		case <-time.After(refreshInterval):
		}
	}
}

// addr returns where a sibling is, if that is known.
func (s *siblings) addr(name string) (found netip.AddrPort, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for addr, known := range s.known { // two for a watcher with IPv4 and IPv6
		if name != "" && known == name && (!ok || addr.Compare(found) < 0) {
			found, ok = addr, true
		}
	}
	return found, ok
}

// find is like addr, but waits for the next refresh if the name is unknown, or until ctx ends.
func (s *siblings) find(ctx context.Context, name string) (netip.AddrPort, bool) {
	s.mu.Lock()
	looked := s.refreshed
	s.mu.Unlock()
	if addr, ok := s.addr(name); ok || len(s.t.cfg.Siblings) == 0 {
		return addr, ok
	}
	wake.Notify(s.refreshNow)
	select {
	case <-looked:
	case <-ctx.Done():
	}
	return s.addr(name)
}

// hasSource reports whether a sibling is at a source.
func (s *siblings) hasSource(from limit.Source) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for addr, known := range s.known {
		if known != "" && limit.SourceOf(net.TCPAddrFromAddrPort(addr)) == from {
			return true
		}
	}
	return false
}

// refresh probes all sibling addresses.
func (s *siblings) refresh(ctx context.Context) {
	addrs := s.resolve(ctx)
	names := make([]string, len(addrs))
	var all sync.WaitGroup
	for i, addr := range addrs {
		all.Go(func() {
			asking, cancel := context.WithTimeout(ctx, identifyTimeout)
			defer cancel()
			var err error
			names[i], err = s.t.identify(asking, addr.String())
			if err != nil && ctx.Err() == nil && !errors.Is(err, gossip.ErrSelf) {
				s.t.log.Info("sibling not reached", "addr", addr.String(), "error", err)
			}
		})
	}
	all.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	found, there := map[netip.AddrPort]string{}, map[string]bool{}
	for i, addr := range addrs {
		if found[addr] = names[i]; names[i] == "" {
			continue
		}
		there[names[i]] = true
		if names[i] != s.known[addr] {
			s.t.log.Info("sibling found", "peer", names[i], "addr", addr.String())
		}
	}
	s.known = found
	s.t.metrics.siblings.Set(float64(len(there)))
	close(s.refreshed)
	s.refreshed = make(chan struct{})
}

// resolve returns the addresses that DNS has. If a lookup fails, it adds those
// that were known before.
func (s *siblings) resolve(ctx context.Context) (all []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	for _, target := range s.t.cfg.Siblings {
		addrs, err := gossip.Resolve(ctx, s.t.cfg.Resolver, target)
		if err != nil {
			s.t.log.Debug("sibling lookup failed", "name", target, "error", err)
			s.mu.Lock()
			addrs = slices.Collect(maps.Keys(s.known))
			s.mu.Unlock()
		}
		all = append(all, addrs...)
	}
	slices.SortFunc(all, netip.AddrPort.Compare)
	all = slices.Compact(all)
	return all[:min(len(all), maxSiblings)]
}

// forget clears the name of an unreachable address until the next refresh.
func (s *siblings) forget(addr netip.AddrPort, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.known[addr]; ok {
		s.known[addr] = ""
		s.t.log.Info("sibling not reached", "addr", addr.String(), "error", err)
	}
}

// Sibling returns the direct address of another local watcher, or "". Its advertised address may belong to a load
// balancer without hairpin support.
func (t *Transport) Sibling(name string) string {
	if addr, ok := t.siblings.addr(name); ok {
		return addr.String()
	}
	return ""
}

// identify returns the name of the local watcher at an address.
func (t *Transport) identify(ctx context.Context, addr string) (name string, err error) {
	c, err := t.connect(ctx, addr)
	if err == nil {
		_, name, err = t.clientHandshake(ctx, c, gossip.Peer{Addr: addr}, kindIdentify)
		_ = c.Close() // no more is to come
	}
	// meet has compared the name with the certificate.
	if err == nil && gossip.ClusterOf(name) != t.id.Cluster {
		name, err = "", fmt.Errorf("answered by %s, which is of another cluster", name)
	}
	t.countDial(kindIdentify, err)
	return name, err
}
