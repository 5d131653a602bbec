package status

import (
	"context"
	"net/http"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
)

func (h *handler) calls(w http.ResponseWriter, r *http.Request) {
	limit := defaultLimit
	if !parseCount(w, r.URL.Query(), "limit", &limit) {
		return
	}
	var out api.Calls
	state := h.state()
	var wg sync.WaitGroup
	wg.Go(func() { out.Clients = state.clients(r.Context()) })
	traffic, failed := state.Reports.ClusterTraffic(r.Context(), h.metrics, h.about.Cluster, state.Tunnels)
	out.Calls = traffic
	out.Unasked = errorTexts(failed)
	wg.Wait()
	out.Suggested, out.MoreClients = accesslog.Suggest(out.Clients), max(len(out.Clients)-limit, 0)
	out.Clients = accesslog.Limit(out.Clients, limit)
	out.More = max(len(out.Calls)-limit, 0)
	out.Calls = append([]tunnel.Traffic{}, out.Calls[:len(out.Calls)-out.More]...)
	writeJSON(w, out)
}

func errorTexts(byPod map[string]error) map[string]string {
	texts := map[string]string{}
	for pod, err := range byPod {
		texts[pod] = err.Error()
	}
	return texts
}

// clients returns the access decisions of all tunnel processes.
func (s *State) clients(ctx context.Context) []accesslog.UsageRow {
	var own []accesslog.UsageRow
	if s.Clients != nil {
		own = s.Clients()
	}
	all := s.Reports.ClusterClients(ctx, own, s.Tunnels)
	for i := range all {
		all[i].Reason = strings.Map(printable, all[i].Reason) // a remote cluster may have written it
	}
	return all
}
