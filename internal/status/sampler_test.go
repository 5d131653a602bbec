package status

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// tunnelPod serves some reports, and 404 for the others.
func tunnelPod(t *testing.T, reports map[string]string) netip.AddrPort {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if reports[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, reports[r.URL.Path])
	}))
	t.Cleanup(s.Close)
	return netip.MustParseAddrPort(s.Listener.Addr().String())
}

func TestResultsAreSampled(t *testing.T) {
	const requests = `[{"service":"a.shop","requests":{"total":1}}]`
	rowWith := func(fields string) string { return `{"service":"a.shop","at":"2026-01-01T00:00:00Z",` + fields + "}" }
	row := rowWith(`"cluster":"east","requests":5`)
	for name, tt := range map[string]struct {
		calls, results string
		want           int
	}{
		"a Pod that routes requests":    {requests, "[" + row + "]", 1},
		"one that does not is not read": {`[{"service":"a.shop","calls":1}]`, "[" + row + "]", 0},
		"an older release":              {requests, "", 0},
		"too many rows":                 {requests, "[" + strings.Repeat("{},", 50_000) + row + "]", 0},
		"implausible rows": {requests, "[" + strings.Join([]string{
			row, "{}", `{"service":"a.shop","requests":5}`, rowWith(`"requests":1e308`), rowWith(`"errors":-1`), rowWith(`"shed":-1`),
			rowWith(`"shed":1e308`), rowWith(`"shifted":2`), rowWith(`"cluster":"\u001b[2J"`),
		}, ",") + "]", 1},
	} {
		t.Run(name, func(t *testing.T) {
			state := newFakeState()
			state.tunnels = []netip.AddrPort{tunnelPod(t, map[string]string{"/calls": tt.calls, "/results": tt.results})}
			h := newServer(state).handler

			h.sample(t.Context(), false)
			h.sampleResults(t.Context(), h.state())
			require.Len(t, h.fullState().Results, tt.want)
		})
	}
}
