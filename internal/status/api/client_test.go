package api

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClientErrors(t *testing.T) {
	_, err := NewClient("ftp://x")
	require.EqualError(t, err, `watcher address "ftp://x": want http://host:port`)
	for _, tt := range []struct {
		name, want string
		answer     func(w http.ResponseWriter)
	}{
		{"refused", "too many (the watcher returned 503 Service Unavailable)", func(w http.ResponseWriter) { http.Error(w, "too\nmany", http.StatusServiceUnavailable) }},
		{"unknown name", "no such name", func(w http.ResponseWriter) { http.Error(w, "no such name", http.StatusNotFound) }},
		{"unknown path", "404 page not found (the watcher returned 404 Not Found)", func(w http.ResponseWriter) { http.NotFound(w, nil) }},
		{"not JSON", "watcher's response: invalid character 'h' looking for beginning of value", func(w http.ResponseWriter) { _, _ = io.WriteString(w, "hello") }},
		{"pages without end", "the watcher's pagination does not advance", func(w http.ResponseWriter) { _ = json.NewEncoder(w).Encode(Services{Next: "a b"}) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { tt.answer(w) }))
			defer server.Close()
			c, err := NewClient(server.URL)
			require.NoError(t, err)
			_, err = c.Services(t.Context(), "")
			require.EqualError(t, err, tt.want)
		})
	}
}
