// Package accesslog records the tunnel's connections: a JSON line for each, and counts by client.
//
// Its input is connections with their verdicts. It decides nothing.
package accesslog

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/isthmus-dns/isthmus/internal/model/access"
)

// The ends of a connection.
const (
	Out = "out" // at the client
	In  = "in"  // at the server
)

// The settings of the access log. The empty string means All.
const (
	All     = "all"
	Refused = "refused"
	None    = "none"
)

const (
	// logQueue bounds the lines that wait for the output: 2 MiB, or eight seconds of 1,000 connections a second.
	logQueue = 8192
	// logBatch is PIPE_BUF on Linux. Writes up to that size are not interleaved with the process's other output.
	logBatch = 4096
	// logPause lets lines accumulate, so that a busy tunnel does not make a system call for each.
	logPause = 20 * time.Millisecond
	// flushTimeout is how long a blocked output may delay the end of the process.
	flushTimeout = time.Second
)

// Connection is a TCP connection or UDP flow, as one of its ends sees it.
type Connection struct {
	ID        uint64 // the same at both ends
	Direction string
	Client    access.Client
	Address   netip.AddrPort // of the client, in its cluster
	// Service and Member are arbitrary text if a remote cluster's connection was not admitted.
	Service, Member string
	Port            uint16
	UDP             bool
	ServerCluster   string // "" if no cluster has responded
	Decision        access.Decision
	State           State
	Began           time.Time
	Duration        time.Duration
	Sent, Received  int64 // by the client
}

// line is the format of the access log.
type line struct {
	Time            time.Time      `json:"time"`
	ID              string         `json:"id"`
	Direction       string         `json:"direction"`
	ClientCluster   string         `json:"clientCluster"`
	Namespace       string         `json:"namespace,omitempty"`
	ServiceAccount  string         `json:"serviceAccount,omitempty"`
	Pod             string         `json:"pod,omitempty"`
	Address         netip.AddrPort `json:"address,omitzero"`
	Unidentified    string         `json:"unidentified,omitempty"`
	WaitedFor       string         `json:"waitedFor,omitempty"`
	Service         string         `json:"service"`
	Member          string         `json:"member,omitempty"`
	Port            uint16         `json:"port"`
	Protocol        string         `json:"protocol"`
	ServerCluster   string         `json:"serverCluster,omitempty"`
	Verdict         string         `json:"verdict"`
	Reason          string         `json:"reason"`
	State           string         `json:"state,omitempty"`
	BytesSent       int64          `json:"bytesSent"`
	BytesReceived   int64          `json:"bytesReceived"`
	DurationSeconds float64        `json:"durationSeconds"`
}

func (c *Connection) line() line {
	protocol := "tcp"
	if c.UDP {
		protocol = "udp"
	}
	unidentified, waitedFor := c.Client.Causes()
	return line{
		Time: c.Began.UTC(), ID: fmt.Sprintf("%016x", c.ID), Direction: c.Direction,
		ClientCluster: c.Client.Cluster, Namespace: c.Client.Namespace, ServiceAccount: c.Client.ServiceAccount, Pod: c.Client.Pod,
		Address: c.Address, Unidentified: unidentified, WaitedFor: waitedFor,
		Service: c.Service, Member: c.Member, Port: c.Port, Protocol: protocol, ServerCluster: c.ServerCluster,
		Verdict: c.Decision.Outcome, Reason: c.Decision.Reason, State: c.State.String(),
		BytesSent: c.Sent, BytesReceived: c.Received, DurationSeconds: float64(c.Duration.Microseconds()) / 1e6,
	}
}

// Log writes a JSON line for each connection that it gets. It never blocks its callers.
type Log struct {
	out     io.Writer
	queue   chan *Connection
	dropped prometheus.Counter
}

// New returns a log that writes nothing before Run.
func New(out io.Writer, r prometheus.Registerer) *Log {
	return &Log{out: out, queue: make(chan *Connection, logQueue), dropped: promauto.With(r).NewCounter(prometheus.CounterOpts{
		Name: "isthmus_tunnel_access_log_dropped_total", Help: "Lines of the access log that were lost, because the output was too slow or failed.",
	})}
}

// Add queues the line of a connection, if the setting includes it. The log owns c afterwards.
func (l *Log) Add(c *Connection, setting string) {
	if setting == None || setting == Refused && c.Decision.Outcome == access.Allowed {
		return
	}
	select {
	case l.queue <- c:
	default:
		l.dropped.Inc()
	}
}

// Run writes until ctx ends, and then what is queued. A write that blocks may outlive it.
func (l *Log) Run(ctx context.Context) {
	flushed := make(chan struct{})
	go func() {
		defer close(flushed)
		for ctx.Err() == nil || len(l.queue) > 0 {
			select {
			case c := <-l.queue:
				l.writeQueued(c)
				time.Sleep(logPause)
			case <-ctx.Done():
			}
		}
	}()
	<-ctx.Done()
	select {
	case <-flushed:
	case <-time.After(flushTimeout):
	}
}

// writeQueued writes a line and all that are queued after it.
func (l *Log) writeQueued(c *Connection) {
	var batch bytes.Buffer
	write := func(n int) {
		lines := batch.Next(n)
		written, _ := l.out.Write(lines)
		l.dropped.Add(float64(bytes.Count(lines[written:], []byte("\n"))))
	}
	for encoder := json.NewEncoder(&batch); ; c = <-l.queue {
		before := batch.Len()
		_ = encoder.Encode(c.line()) // it has only types that can be encoded
		if batch.Len() > logBatch && before > 0 {
			write(before)
		}
		if len(l.queue) == 0 {
			write(batch.Len())
			return
		}
	}
}
