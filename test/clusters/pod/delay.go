package main

import (
	"log"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// serveDelay forwards TCP from port 8443 to a target. GET /fault/DURATION on port 8081 sets the round-trip time that it adds.
func serveDelay(target string) error {
	var oneWay atomic.Int64
	control := http.NewServeMux()
	control.HandleFunc("GET /fault/{duration}", func(w http.ResponseWriter, r *http.Request) {
		roundTrip, err := time.ParseDuration(r.PathValue("duration"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		oneWay.Store(int64(roundTrip / 2))
	})
	go func() { log.Fatal(http.ListenAndServe(":8081", control)) }()
	l, err := net.Listen("tcp", ":8443")
	if err != nil {
		return err
	}
	for {
		client, err := l.Accept()
		if err != nil {
			return err
		}
		server, err := net.Dial("tcp", target)
		if err != nil {
			log.Print(err)
			client.Close()
			continue
		}
		go copyLate(server, client, &oneWay)
		go copyLate(client, server, &oneWay)
	}
}

// copyLate delays all bytes, but does not limit their rate.
func copyLate(to, from net.Conn, delay *atomic.Int64) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 4096)
	go func() {
		defer to.Close()
		for c := range chunks {
			time.Sleep(time.Until(c.due))
			_, _ = to.Write(c.data) // the other direction notices an error
		}
	}()
	defer close(chunks)
	for {
		data := make([]byte, 16<<10)
		n, err := from.Read(data)
		if err != nil {
			return
		}
		chunks <- chunk{data[:n], time.Now().Add(time.Duration(delay.Load()))}
	}
}
