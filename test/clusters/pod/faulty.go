package main

import (
	"context"
	"errors"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/isthmus-dns/isthmus/test/clusters/probe"
)

// drainTime lets each client of the game day send several requests.
const drainTime = 500 * time.Millisecond

// serveFaulty is an echo server on port 8080 that can be told to fail. Port 8081 has the readiness probe, /ready, and
// /fault/MODE, which takes effect until the next one, or until the Pod is replaced:
//
//	none     replies
//	error    replies 500, and stays ready
//	partial  does so for three requests in ten
//	small    serves probe.SmallCapacity requests a second, and queues the rest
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

	var partial partialFault
	var small queue
	return http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if terminating.Err() != nil {
			w.Header().Set("Connection", "close")
		}
		switch mode.Load() {
		case "error":
			http.Error(w, "bad release", http.StatusInternalServerError)
		case "partial":
			partial.serve(w, r)
		case "small":
			time.Sleep(time.Until(small.reserve()))
			echo(w, r)
		case "hang":
			<-r.Context().Done()
		default:
			echo(w, r)
		}
	}))
}

// partialFault fails three in ten of the requests that each peer sends to each URL. They are evenly spaced, so that a short test
// gets that share exactly, and no run of failures ejects a server by chance.
type partialFault struct {
	mu     sync.Mutex
	counts map[string]int
}

func (p *partialFault) serve(w http.ResponseWriter, r *http.Request) {
	peer, _, _ := net.SplitHostPort(r.RemoteAddr) // net/http has set it
	if p.count(peer+" "+r.Host+r.URL.Path)*3%10 < 3 {
		http.Error(w, "bad release", http.StatusInternalServerError)
		return
	}
	echo(w, r)
}

func (p *partialFault) count(key string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.counts == nil {
		p.counts = map[string]int{}
	}
	p.counts[key]++
	return p.counts[key]
}

// queue is one worker, which also serves the requests whose clients have left. It uses no CPU, so a busy machine has the same capacity.
type queue struct {
	mu     sync.Mutex
	freeAt time.Time
}

// reserve returns when a request that arrives now is done.
func (q *queue) reserve() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	wait := max(time.Until(q.freeAt), 0)
	q.freeAt = time.Now().Add(wait + time.Second/probe.SmallCapacity)
	return q.freeAt
}
