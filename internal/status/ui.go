package status

import (
	"embed"
	"io/fs"
	"net/http"
)

// ui holds the web UI. Its only dependency is in ui/vendor.
//
//go:embed ui
var ui embed.FS

// contentSecurityPolicy lets the web UI load only its own files, and forbids framing it.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// UI serves the files of the web UI. The page expects the API at ../api.
func UI() http.Handler {
	files, err := fs.Sub(ui, "ui")
	if err != nil {
		panic(err) // the directory is embedded
	}
	server := http.FileServerFS(files)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
		w.Header().Set("Referrer-Policy", "no-referrer")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-cache") // another version may run at the same address
		server.ServeHTTP(w, r)
	})
}
