package tunnel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/isthmus-dns/isthmus/discovery"
)

// A tunnel whose table lacks remote clusters refuses their services. It stays unready while a sibling has them, so that a rollout
// does not replace working Pods. Without such a sibling it is ready, because local services need it.

const (
	// partialHeader is set on /healthz while the table lacks clusters. A release that never sets it is presumed to have them.
	partialHeader = "Isthmus-Table-Partial"
	// siblingsTimeout is within the 5 s of the readiness probe.
	siblingsTimeout = 3 * time.Second
)

// siblingClient uses no proxy of the environment, and follows no redirect.
var siblingClient = &http.Transport{DisableKeepAlives: true, MaxResponseHeaderBytes: 4 << 10}

func (s *Server) serveHealth(w http.ResponseWriter, _ *http.Request) {
	if !s.subscriber.Table().Complete() {
		w.Header().Set(partialHeader, "true")
	}
	w.Header().Set(ageHeader, strconv.Itoa(int(s.freshness.age().Seconds())))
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
	if err := s.process.Ready(); err != nil || s.wasReady.Load() {
		return err
	}
	if s.lostLocalRecords() {
		return errors.New("the local cluster was retired before this process got its records")
	}
	if !s.subscriber.Table().Complete() {
		if sibling := s.findCompleteSibling(ctx); sibling != "" {
			return fmt.Errorf("the watchers lack the records of remote clusters, which the tunnel Pod %s still has: run `isthmus status`", sibling)
		}
		if err := ctx.Err(); err != nil { // a client that hangs up must not cut the search short
			return err
		}
	}
	s.wasReady.Store(true)
	return nil
}

// lostLocalRecords reports whether the process has started from a snapshot that was written after the local cluster's retirement.
func (s *Server) lostLocalRecords() bool {
	local := s.identity.ID().Cluster
	return s.subscriber.Retired(local) && discovery.FindCluster(*s.subscriber.Table().Records(), local) == nil
}

// findCompleteSibling returns the address of a ready sibling whose table has all clusters, or "".
func (s *Server) findCompleteSibling(ctx context.Context) string {
	siblings := s.siblings.get(ctx)
	ctx, cancel := context.WithTimeout(ctx, siblingsTimeout)
	defer cancel()
	_, port, _ := net.SplitHostPort(s.http.Addr().String()) // all replicas have the same
	results := make(chan string, len(siblings))
	for _, sibling := range siblings {
		host, _, _ := net.SplitHostPort(sibling)
		go func() {
			if !hasCompleteTable(ctx, net.JoinHostPort(host, port)) {
				host = ""
			}
			results <- host
		}()
	}
	for range siblings {
		if host := <-results; host != "" {
			return host
		}
	}
	return ""
}

func hasCompleteTable(ctx context.Context, address string) bool {
	health := fetchHealth(ctx, address)
	return health != nil && health.Get(partialHeader) == ""
}
