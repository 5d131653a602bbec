package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"github.com/isthmus-dns/isthmus/internal/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel"
)

// Calls is the response of /api/v1/calls: the connections through the cluster's tunnel.
type Calls struct {
	Calls []tunnel.Traffic `json:"calls"` // most connections first
	More  int              `json:"more,omitempty"`
	// Unasked are the tunnel Pods that did not respond, with the error. Their connections are not counted.
	Unasked map[string]string `json:"unasked,omitempty"`
	// Clients are the access decisions by service and client, and MoreClients how many rows the limit has cut off.
	Clients     []accesslog.UsageRow `json:"clients,omitempty"`
	MoreClients int                  `json:"moreClients,omitempty"`
	// Suggested has for each local service the value of isthmus.dev/clients that allows the clients that were admitted.
	Suggested map[string][]string `json:"suggested,omitempty"`
}

func (h *handler) calls(w http.ResponseWriter, r *http.Request) {
	limit := defaultLimit
	if !parseCount(w, r.URL.Query(), "limit", &limit) {
		return
	}
	var out Calls
	state := h.state()
	var wg sync.WaitGroup
	wg.Go(func() { out.Clients = state.clients(r.Context()) })
	out.Calls, out.Unasked = tunnel.ClusterTraffic(r.Context(), h.metrics, h.about.Cluster, state.Tunnels)
	wg.Wait()
	out.Suggested, out.MoreClients = accesslog.Suggest(out.Clients), max(len(out.Clients)-limit, 0)
	out.Clients = out.Clients[:len(out.Clients)-out.MoreClients]
	out.More = max(len(out.Calls)-limit, 0)
	out.Calls = append([]tunnel.Traffic{}, out.Calls[:len(out.Calls)-out.More]...)
	writeJSON(w, out)
}

// clients returns the access decisions of all tunnel processes.
func (s *State) clients(ctx context.Context) []accesslog.UsageRow {
	var own []accesslog.UsageRow
	if s.Clients != nil {
		own = s.Clients()
	}
	all := tunnel.ClusterClients(ctx, own, s.Tunnels)
	for i := range all {
		all[i].Reason = strings.Map(printable, all[i].Reason) // a remote cluster may have written it
	}
	return all
}

// Calls returns the tunnel's connection statistics.
func (c *Client) Calls(ctx context.Context) (calls Calls, err error) {
	return calls, c.get(ctx, "/api/v1/calls", url.Values{"limit": {strconv.Itoa(maxLimit)}}, &calls)
}
