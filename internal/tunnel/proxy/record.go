package proxy

import (
	"time"

	"github.com/isthmus-dns/isthmus/internal/model/access"
	"github.com/isthmus-dns/isthmus/internal/tunnel/accesslog"
	"github.com/isthmus-dns/isthmus/internal/tunnel/link"
)

const (
	// An open connection is logged after logOpenAfter, so that a crash of the tunnel leaves a record, and then every logOpenEvery.
	logOpenAfter, logOpenEvery = 2 * time.Second, time.Hour
	// maxOpenLines is for one heartbeat and direction. It leaves most of the log's queue to connections that end.
	maxOpenLines = 1000
)

// Recorder is told about each connection at both its ends. It must not wait.
type Recorder interface {
	// Decided is called with the decision for a new connection, and again if it is revoked.
	Decided(accesslog.Connection)
	// Ended is called once for each connection, also if it reached no server.
	Ended(accesslog.Connection)
}

// OpenRecorder is a Recorder that is also told about long-lived connections while they are open.
type OpenRecorder interface {
	StillOpen(accesslog.Connection)
}

// record is one end of a connection.
type record struct {
	direction, serverCluster string
	to                       link.Request
	began                    time.Time
	decision                 access.Decision
	openLines                int32 // guarded by the lock of its set
}

func (r *record) connection() accesslog.Connection {
	to := r.to
	return accesslog.Connection{
		ID: to.Trace.ID, Direction: r.direction, Client: to.Trace.Client, Address: to.Client,
		Service: to.Service, Member: to.Member, Port: to.Port, UDP: to.UDP, ServerCluster: r.serverCluster, Decision: r.decision,
		State: accesslog.State(to.Trace.End.Load()),
		Began: r.began, Duration: time.Since(r.began), Sent: to.Trace.Sent.Load(), Received: to.Trace.Received.Load(),
	}
}

// noteEnd records why a connection ends, unless an earlier cause is known.
func noteEnd(to link.Request, cause accesslog.State) { to.Trace.End.CompareAndSwap(0, uint32(cause)) }

// noteResult is noteEnd for when a connection is over. It replaces a cause that has come too late to have an effect.
func noteResult(to link.Request, clean bool) {
	if noteEnd(to, accesslog.Reset); clean {
		to.Trace.End.Store(uint32(accesslog.Closed))
	}
}

func (t *Tunnel) recordDecision(r *record) {
	if t.cfg.Recorder != nil {
		t.cfg.Recorder.Decided(r.connection())
	}
}

func (t *Tunnel) recordEnd(r *record) {
	if t.cfg.Recorder != nil {
		t.cfg.Recorder.Ended(r.connection())
	}
}

// recordOpen is called at each heartbeat.
func (t *Tunnel) recordOpen() {
	if recorder, ok := t.cfg.Recorder.(OpenRecorder); ok {
		for _, c := range append(dueOpen(&t.served), dueOpen(&t.opened)...) {
			recorder.StillOpen(c)
		}
	}
}

// dueOpen returns the connections of a set that are due for a line.
func dueOpen[T interface {
	comparable
	takeOpenLine(time.Time) bool
	connection() accesslog.Connection
}](s *set[T],
) (due []accesslog.Connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for member := range s.all {
		if len(due) < maxOpenLines && member.takeOpenLine(now) {
			c := member.connection()
			c.State = accesslog.Open
			due = append(due, c)
		}
	}
	return due
}

// takeOpenLine reports whether a line is due, and counts it. A flow gets none before it has outlasted a DNS lookup's.
func (r *record) takeOpenLine(now time.Time) bool {
	wait := logOpenAfter + time.Duration(r.openLines)*logOpenEvery
	if r.to.UDP {
		wait += 2 * exchangeIdle
	}
	if now.Sub(r.began) < wait {
		return false
	}
	r.openLines++
	return true
}
