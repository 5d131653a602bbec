package main

import (
	"errors"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
)

// serveFaulty is an echo server on port 8080 that can be told to fail. Port 8081 has the readiness probe, /ready, and
// /fault/MODE, which takes effect until the Pod is replaced:
//
//	error    replies 500, and stays ready
//	hang     never replies, and stays ready
//	unready  replies, and fails its readiness probe
//	crash    exits, and again at each restart. The directory has to outlive the container
func serveFaulty(stateDir string) error {
	crashed := filepath.Join(stateDir, "crashed")
	if _, err := os.Stat(crashed); err == nil {
		return errors.New("crashing again")
	}
	var mode atomic.Value
	mode.Store("")

	control := http.NewServeMux()
	control.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) {
		if mode.Load() == "unready" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	control.HandleFunc("/fault/{mode}", func(_ http.ResponseWriter, r *http.Request) { mode.Store(r.PathValue("mode")) })
	control.HandleFunc("/fault/crash", func(http.ResponseWriter, *http.Request) {
		log.Fatal(errors.Join(errors.New("crashing"), os.WriteFile(crashed, nil, 0o600)))
	})
	go func() { log.Fatal(http.ListenAndServe(":8081", control)) }()

	return http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch mode.Load() {
		case "error":
			http.Error(w, "bad release", http.StatusInternalServerError)
		case "hang":
			<-r.Context().Done()
		default:
			echo(w, r)
		}
	}))
}
