package tunnel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/isthmus-dns/isthmus/gossip/limit"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/internal/pkg/httpserver"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

// serveHTTP serves probes and metrics to all clients, and the reports that a report.Client fetches.
func (s *Server) serveHTTP(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(s.metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.Handle("GET /calls", s.restrictReport(serveRows(s.traffic)))
	mux.Handle("GET /clients", s.restrictReport(serveRows(s.process.Clients)))
	mux.Handle("GET /identity-gaps", s.restrictReport(serveRows(s.process.IdentityGaps)))
	mux.Handle("GET /faults", s.restrictReport(serveRows(s.process.Faults)))
	mux.Handle("GET /results", s.restrictReport(serveRows(s.process.Results)))
	mux.Handle("GET /moves", s.restrictReport(serveRows(s.process.Moves)))
	mux.Handle("GET /blocked-ports", s.restrictReport(serveRows(s.process.BlockedPorts)))
	mux.HandleFunc("POST /probes", s.serveProbes)
	mux.HandleFunc("GET /debug/pprof/{name}", httpserver.ServeProfile)
	mux.HandleFunc("GET /healthz", s.serveHealth)
	mux.HandleFunc("GET /readyz", s.serveReady)
	server := &http.Server{Handler: httpserver.RestrictBrowserHosts(nil, mux), ErrorLog: slog.NewLogLogger(s.options.Logger.Handler(), slog.LevelDebug)}
	listener := limit.NewConns(64, 0).Listener(s.http, func() {})
	return httpserver.Run(ctx, server, httpserver.AllowTLS(server, listener, s.identity.Server(s.checkLocalWatcher)))
}

// checkLocalWatcher decides who passes the TLS handshake on the HTTP port.
func (s *Server) checkLocalWatcher(id trust.ID) error {
	if id.Cluster != s.identity.ID().Cluster || id.Role != trust.Watcher {
		return errors.New("only the local cluster's watchers may read the tunnel's reports")
	}
	return nil
}

// restrictReport enforces security.restrictReports. It applies until a watcher or the snapshot has said that it is off.
func (s *Server) restrictReport(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		viewer := s.subscriber.View()
		isRestricted := viewer == nil || viewer.RestrictReports
		if httpserver.UsesTLS(r) {
			w.Header().Set("Connection", "close") // each request needs a handshake, so that a revocation applies at once
		} else if isRestricted && !httpserver.IsPortForward(r) {
			http.Error(w, "only watchers and port-forwards may read this report (security.restrictReports): use `isthmus calls`", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// serveProbes runs probes for a local watcher. Unlike a report, that makes the tunnel dial, so it always needs the certificate.
func (s *Server) serveProbes(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close") // as for reports
	if !httpserver.UsesTLS(r) {
		http.Error(w, "only watchers may start probes: use `isthmus failover check`", http.StatusForbidden)
		return
	}
	var probes []report.Probe
	body := http.MaxBytesReader(w, r.Body, report.MaxBytes)
	if err := json.NewDecoder(body).Decode(&probes); err != nil || len(probes) > report.MaxProbes {
		http.Error(w, fmt.Sprintf("want a JSON list of at most %d probes", report.MaxProbes), http.StatusBadRequest)
		return
	}
	serveRows(func() []report.ProbeResult { return s.process.Probe(r.Context(), probes) })(w, r)
}

func serveRows[Row any](rows func() []Row) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(rows()) // fails only when the client has gone
	}
}

// traffic returns the rows with the most connections.
func (s *Server) traffic() []report.Traffic {
	all := report.TrafficOf(s.metrics, s.identity.ID().Cluster)
	for i := range all {
		if at := s.closesAt.Load(); at != nil {
			all[i].MarkClosing(*at)
		}
	}
	return all[:min(len(all), report.MaxTrafficRows)]
}
