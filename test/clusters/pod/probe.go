package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/isthmus-dns/isthmus/test/clusters/probe"
)

const (
	// queryInterval is the time between two queries. Each name is sent to each server in turn.
	queryInterval = 10 * time.Millisecond
	// The timeout and the number of attempts are the defaults of resolv.conf(5).
	queryTimeout = 5 * time.Second
	attempts     = 2
	// slow is the latency that users notice.
	slow = time.Second
	// flushInterval is how often results are printed.
	flushInterval = time.Second
)

// runProbes queries every name at two servers: the Pod's resolver, as any application does, and this node's agent,
// whose losses the resolver's retries would hide. It also requests every URL.
func runProbes(names []string) error {
	config, err := dns.ClientConfigFromFile("/etc/resolv.conf")
	if err != nil {
		return err
	}
	if len(config.Servers) == 0 || os.Getenv("AGENT") == "" {
		return errors.New("needs a name server in resolv.conf, and the agent's address in AGENT")
	}
	servers := map[string]string{probe.Resolver: config.Servers[0] + ":53", probe.Agent: os.Getenv("AGENT") + ":53"}
	l := &journal{runs: map[[2]string]*probe.Run{}, open: map[time.Time]int{}}
	go l.print()
	names = slices.DeleteFunc(names, func(name string) bool {
		url := strings.HasPrefix(name, "http://")
		if url {
			go l.requestLoop(name)
		}
		return url
	})
	tick := time.NewTicker(queryInterval)
	var under sync.WaitGroup
	defer under.Wait()
	for {
		for _, name := range names {
			for via, server := range servers {
				<-tick.C
				sent := l.begin()
				// queryTimeout bounds the number of these goroutines.
				under.Go(func() { l.note(via, name, sent, query(server, name)) })
			}
		}
	}
}

// query resolves a name as a stub resolver does, with a new socket each time.
func query(server, name string) (answer string) {
	q := new(dns.Msg)
	q.SetQuestion(name, dns.TypeA)
	client := &dns.Client{Timeout: queryTimeout}
	var r *dns.Msg
	var err error
	for range attempts {
		if r, _, err = client.Exchange(q, server); err == nil {
			break
		}
	}
	switch {
	case err != nil:
		return probe.Lost
	case r.Rcode == dns.RcodeServerFailure || r.Rcode == dns.RcodeRefused:
		return probe.Lost + " " + dns.RcodeToString[r.Rcode]
	case r.Rcode != dns.RcodeSuccess:
		return dns.RcodeToString[r.Rcode]
	}
	var addresses []string
	for _, rr := range r.Answer {
		if a, ok := rr.(*dns.A); ok {
			addresses = append(addresses, a.A.String())
		}
	}
	slices.Sort(addresses)
	if len(addresses) == 0 {
		return probe.NoData
	}
	return strings.Join(addresses, " ")
}

// journal keeps the present run for each server and name.
type journal struct {
	mu   sync.Mutex
	runs map[[2]string]*probe.Run
	open map[time.Time]int // start times of pending queries
}

// begin records the start of a query.
func (l *journal) begin() (sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sent = time.Now()
	l.open[sent]++
	return sent
}

// note counts the answer to a query sent at a time. Answers arrive out of order, so runs may overlap.
func (l *journal) note(via, name string, sent time.Time, answer string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open[sent]--; l.open[sent] == 0 {
		delete(l.open, sent)
	}
	key := [2]string{via, name}
	run := l.runs[key]
	if run != nil && run.Answer != answer {
		write(run)
		run = nil
	}
	if run == nil {
		run = &probe.Run{Via: via, Name: name, Answer: answer, From: sent, First: time.Now()}
		l.runs[key] = run
	}
	if sent.After(run.To) {
		run.To = sent
	}
	run.Count++
	if time.Since(sent) > slow {
		run.Slow++
	}
}

// print writes all runs and begins new ones.
func (l *journal) print() {
	for range time.Tick(flushInterval) {
		l.mu.Lock()
		for _, run := range l.runs {
			write(run)
		}
		clear(l.runs)
		write(&probe.Run{Via: probe.Until, To: l.until()})
		l.mu.Unlock()
	}
}

// until returns the start time of the oldest pending query.
func (l *journal) until() time.Time {
	oldest := time.Now()
	for sent := range l.open {
		if sent.Before(oldest) {
			oldest = sent
		}
	}
	return oldest
}

func write(run *probe.Run) {
	line, err := json.Marshal(run)
	if err != nil {
		panic(err) // text, times and a number
	}
	fmt.Println(string(line))
}
