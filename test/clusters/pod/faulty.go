package main

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
)

// drainTime lets each client of the game day send several requests.
const drainTime = 500 * time.Millisecond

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

	// Like a usual server, it closes its connections before it ends. Otherwise any keep-alive client loses requests by chance.
	terminating, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(terminating, func() {
		time.Sleep(drainTime)
		os.Exit(0)
	})

	return http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if terminating.Err() != nil {
			w.Header().Set("Connection", "close")
		}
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
