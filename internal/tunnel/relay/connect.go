package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/internal/pkg/dial"
	"github.com/isthmus-dns/isthmus/internal/tunnel/relay/wire"
)

const (
	// dialBackStagger is when another attachment is tried beside one that has not answered, in addition to the four round
	// trips that an answer takes through a proxy.
	dialBackStagger = time.Second
	// dialStagger is the same for addresses of clusters and siblings.
	dialStagger = 250 * time.Millisecond
	// checkTimeout bounds the work for a check, which takes two round trips to a reachable cluster.
	checkTimeout = 8 * time.Second
)

// unreachableError says that the request was allowed, and its target does not answer.
type unreachableError struct{ error }

// Connect returns a connection from the local cluster to the tunnel of a private cluster that is attached to it.
func (s *Server) Connect(ctx context.Context, target string) (net.Conn, error) {
	return s.connectPrivate(ctx, &caller{cluster: s.cluster}, target)
}

func (s *Server) serveConnect(ctx context.Context, c *caller, r *wire.Request) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	target := r.GetConnect()
	addrs, err := s.locate(c, target)
	if err != nil {
		return err
	}
	between := pair{c.cluster, target}
	if !s.pairs.Enter(between, s.Limits.PerPair, s.Limits.Connections) {
		return limitError{fmt.Errorf("too many connections from %s to %s: at most %d", c.cluster, target, s.Limits.PerPair)}
	}
	defer s.pairs.Leave(between)
	var conn net.Conn
	if len(addrs) == 0 {
		conn, err = s.connectPrivate(ctx, c, target)
	} else {
		conn, err = s.connectPublic(ctx, target, addrs)
	}
	if err != nil {
		return err
	}
	if !c.forwarded && c.cluster != s.cluster && target != s.cluster { // the local tunnel counts the connections on its own links
		links := s.metrics.links.WithLabelValues(c.cluster)
		links.Inc()
		defer links.Dec()
	}
	s.accept(c, r)
	s.splice(c, conn)
	return nil
}

// locate is that of the Directory, within the rate limit.
func (s *Server) locate(c *caller, target string) ([]string, error) {
	if err := discovery.ValidLabel(target); err != nil {
		return nil, fmt.Errorf("the cluster name %w", err)
	}
	addrs, err := s.Directory.Locate(c.cluster, target)
	if err == nil && !s.pairRate.Allow(pair{c.cluster, target}) {
		err = limitError{fmt.Errorf("requests from %s for %s come too fast: at most %d a second", c.cluster, target, s.Limits.PairRate)}
	}
	return addrs, err
}

// connectPrivate tries the target's tunnels that are attached here, and then asks the siblings.
func (s *Server) connectPrivate(ctx context.Context, c *caller, target string) (net.Conn, error) {
	attached, stagger := s.attached(target), dialBackStagger
	if len(attached) > 0 {
		stagger += 4 * attached[0].roundTrip()
	}
	conn, err := dial.Race(ctx, len(attached)+1, stagger, func(ctx context.Context, i int) (net.Conn, error) {
		if i < len(attached) {
			return s.requestDialBack(ctx, attached[i], target)
		}
		sibling, err := s.askSiblings(ctx, c, &wire.Request{Operation: &wire.Request_Connect{Connect: target}})
		if err != nil {
			return nil, err
		}
		return sibling.Conn, nil
	})
	if err != nil {
		return nil, notAttached(target)
	}
	return conn, nil
}

func notAttached(cluster string) error {
	return unreachableError{fmt.Errorf("the tunnel of %s is not attached, or does not answer", cluster)}
}

// askSiblings passes a request on to the other replicas, and returns the first that accepts it.
func (s *Server) askSiblings(ctx context.Context, c *caller, r *wire.Request) (*accepted, error) {
	var siblings []string
	if !c.forwarded {
		siblings = s.Siblings(ctx)
	}
	if len(siblings) == 0 {
		return nil, errUnknown
	}
	r.Caller = c.cluster
	return dial.Race(ctx, len(siblings), dialStagger, func(ctx context.Context, i int) (*accepted, error) {
		return s.client.request(ctx, Hop{Relay: s.cluster, Addr: siblings[i]}, r)
	})
}

// connectPublic dials a cluster for a private one. The target chooses its addresses and the caller the bytes, so together they
// could reach anything in the relay's network. That is why the connection must first prove to end at the target's tunnel.
func (s *Server) connectPublic(ctx context.Context, target string, addrs []string) (net.Conn, error) {
	client := Client{Identity: s.Identity, Dial: s.Dial}
	conn, err := dial.Race(ctx, len(addrs), dialStagger, func(ctx context.Context, i int) (net.Conn, error) {
		conn, err := client.stream(ctx, Hop{Relay: target, Addr: addrs[i]}, &wire.Request{Operation: &wire.Request_Link{Link: true}})
		if errors.As(err, new(refusal)) || errors.Is(err, errNoProtocol) {
			return s.connectOlder(ctx, target, addrs[i])
		}
		return conn, err
	})
	if err != nil {
		return nil, s.notReached(target, err)
	}
	return conn, nil
}

// connectOlder connects to a tunnel that predates the request "link", and cannot continue on a verified connection. It verifies
// one, and opens another to the same IP address and port. Any target can claim to be that old, so only Config.Dial protects
// against an address that has several servers behind it.
func (s *Server) connectOlder(ctx context.Context, target, address string) (net.Conn, error) {
	verified, err := s.verify(ctx, target, address)
	if err != nil {
		return nil, err
	}
	s.Logger.Warn("relayed connections to this cluster are verified by address only: upgrade it", "cluster", target)
	return s.Dial(ctx, verified.RemoteAddr().String())
}

// verify returns a closed connection on which the target's tunnel has authenticated. We show no certificate, as in a health check.
func (s *Server) verify(ctx context.Context, target, address string) (*accepted, error) {
	began := time.Now()
	raw, err := s.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	cfg, roundTrip := s.Identity.Client(tunnelOf(target), ""), time.Since(began)
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tls.Certificate{}, nil }
	if _, err := Secure(ctx, raw, address, cfg); err != nil {
		return nil, err
	}
	return &accepted{Conn: raw, roundTrip: roundTrip}, nil
}

// notReached logs the cause, and returns an error without it: it could reveal what is at an address.
func (s *Server) notReached(cluster string, cause error) error {
	s.Logger.Warn("cluster not reached for a private cluster", "cluster", cluster, "error", cause)
	return unreachableError{fmt.Errorf("the tunnel of %s does not answer", cluster)}
}

// check returns the round-trip time from here to a cluster. It costs a private cluster nothing.
func (s *Server) check(ctx context.Context, c *caller, target string) (time.Duration, error) {
	if target == s.cluster {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	addrs, err := s.locate(c, target)
	if err != nil {
		return 0, err
	}
	if len(addrs) > 0 {
		conn, err := dial.Race(ctx, len(addrs), dialStagger, func(ctx context.Context, i int) (*accepted, error) {
			return s.verify(ctx, target, addrs[i])
		})
		if err != nil {
			return 0, s.notReached(target, err)
		}
		return conn.roundTrip, nil
	}
	if attached := s.attached(target); len(attached) > 0 {
		return attached[0].roundTrip(), nil
	}
	sibling, err := s.askSiblings(ctx, c, &wire.Request{Operation: &wire.Request_Check{Check: target}})
	if err != nil {
		return 0, notAttached(target)
	}
	_ = sibling.Close()
	return micros(sibling.response.GetRttMicros()), nil
}
