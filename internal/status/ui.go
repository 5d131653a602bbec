package status

import (
	"embed"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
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

// RestrictHosts rejects requests whose Host is not the watcher's. This prevents DNS rebinding, by which a web site could read
// the API through a visitor's browser.
func RestrictHosts(own []string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, err := net.SplitHostPort(r.Host)
		if err != nil {
			host = r.Host
		}
		host = strings.ToLower(strings.TrimSuffix(strings.Trim(host, "[]"), "."))
		_, notAddress := netip.ParseAddr(host)
		// An attacker cannot register a name without a dot, or a cluster-internal one.
		private := !strings.Contains(host, ".") || strings.HasSuffix(host, ".svc") || strings.HasSuffix(host, ".svc.cluster.local")
		if notAddress != nil && !private && !slices.Contains(own, host) {
			http.Error(w, "unknown host name "+host+": use the watcher's IP address, or the name in gossip.advertise", http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}
