package status

import (
	"net/http"
	"sync"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/report"
)

func (h *handler) calls(w http.ResponseWriter, r *http.Request) {
	limit := defaultLimit
	if !parseCount(w, r.URL.Query(), "limit", &limit) {
		return
	}
	var out api.Calls
	state := h.state()
	var wg sync.WaitGroup
	wg.Go(func() { out.Clients = state.Reports.Clients(r.Context()) })
	out.Calls, out.Unasked = state.Reports.Traffic(r.Context())
	wg.Wait()
	out.Suggested, out.MoreClients = accesslog.Suggest(out.Clients), max(len(out.Clients)-limit, 0)
	out.Clients = accesslog.Limit(out.Clients, limit)
	out.More = max(len(out.Calls)-limit, 0)
	out.Calls = append([]report.Traffic{}, out.Calls[:len(out.Calls)-out.More]...)
	writeJSON(w, out)
}
