package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/isthmus-dns/isthmus/cmd/isthmus/internal/tunnel"
)

// Calls is the response of /api/v1/calls: the connections through the cluster's tunnel.
type Calls struct {
	Calls []tunnel.Traffic `json:"calls"` // most connections first
	More  int              `json:"more,omitempty"`
	// Unasked are the tunnel Pods that did not respond, with the error. Their connections are not counted.
	Unasked map[string]string `json:"unasked,omitempty"`
}

func (h *handler) calls(w http.ResponseWriter, r *http.Request) {
	limit := defaultLimit
	if !parseCount(w, r.URL.Query(), "limit", &limit) {
		return
	}
	var out Calls
	out.Calls, out.Unasked = tunnel.ClusterTraffic(r.Context(), h.metrics, h.about.Cluster, h.state().Tunnels)
	out.More = max(len(out.Calls)-limit, 0)
	out.Calls = append([]tunnel.Traffic{}, out.Calls[:len(out.Calls)-out.More]...)
	writeJSON(w, out)
}

// Calls returns the tunnel's connection statistics.
func (c *Client) Calls(ctx context.Context) (calls Calls, err error) {
	return calls, c.get(ctx, "/api/v1/calls", url.Values{"limit": {strconv.Itoa(maxLimit)}}, &calls)
}
