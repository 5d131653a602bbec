package reload

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

const (
	// perSecond is the target query rate over UDP.
	perSecond = 5000
	// tick is how often queries are sent, in bursts.
	tick = 2 * time.Millisecond
	// sockets is the number of concurrent clients. Each has its own flow in the kernel.
	sockets = 16
	// window bounds the outstanding queries of one socket. All sockets together stay far below a server's receive buffer
	// (some 270 datagrams by Linux's defaults), so that drops on a slow machine are not attributed to a reload.
	window = 8
	// late is the time after which an unanswered query counts as lost. Stub resolvers would retry after 5 s.
	late = 4 * time.Second
	// maxFailures bounds the number of recorded failures.
	maxFailures = 10
)

// question is a question and the answers that are right.
type question struct {
	name  string
	qtype uint16
	right []string // of answer
}

// answer is a reply in the form of questions: its rcode, or the data of its
// answers, sorted.
func answer(m *dns.Msg) string {
	if m.Rcode != dns.RcodeSuccess {
		return dns.RcodeToString[m.Rcode]
	}
	var data []string
	for _, rr := range m.Answer {
		data = append(data, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}
	slices.Sort(data)
	return strings.Join(data, " ")
}

// load queries a server continuously.
type load struct {
	questions []question
	cancel    context.CancelFunc
	done      sync.WaitGroup

	queries, answered atomic.Int64
	// tcp counts queries over TCP, and closed those that were retried because their connection closed before the response.
	tcp, closed atomic.Int64
	// held are sends that had to wait since the machine was too slow.
	held atomic.Int64

	mu       sync.Mutex
	bad      int
	failures []string
}

// flow is one UDP socket of a load.
type flow struct {
	*load
	conn net.Conn
	mu   sync.Mutex
	next uint16
	open map[uint16]pendingQuery // by message id
}

type pendingQuery struct {
	question
	at time.Time
}

// startLoad sends queries until end is called or the test ends.
func startLoad(t *testing.T, server string, questions []question) *load {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{questions: questions, cancel: cancel}
	t.Cleanup(func() {
		cancel()
		l.done.Wait()
	})
	for i := range sockets {
		conn, err := net.Dial("udp", server)
		require.NoError(t, err)
		f := &flow{load: l, conn: conn, next: uint16(i), open: map[uint16]pendingQuery{}}
		sent := make(chan struct{})
		l.done.Go(func() {
			defer close(sent)
			f.send(ctx)
		})
		l.done.Go(func() { f.receive(sent) })
	}
	l.done.Go(func() { l.connect(ctx, server) })
	return l
}

// send sends queries at the target rate, while its window is not full.
func (f *flow) send(ctx context.Context) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	const each = float64(perSecond) / sockets
	begun, sent := time.Now(), 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for due := int(time.Since(begun).Seconds() * each); sent < due; sent++ {
			if !f.query() {
				// Missed sends are skipped, not caught up.
				f.held.Add(int64(due - sent))
				sent = due
				break
			}
		}
	}
}

func (f *flow) query() bool {
	f.mu.Lock()
	if len(f.open) >= window {
		f.mu.Unlock()
		return false
	}
	f.next++
	q := f.questions[int(f.next)%len(f.questions)]
	m := new(dns.Msg).SetQuestion(q.name, q.qtype)
	m.Id = f.next
	f.open[m.Id] = pendingQuery{q, time.Now()}
	f.mu.Unlock()
	f.queries.Add(1)
	packet, err := m.Pack()
	if err == nil {
		_, err = f.conn.Write(packet)
	}
	if err != nil {
		f.recordFailure("udp %s: send: %v", q.name, err)
	}
	return true
}

// receive reads responses until sending has stopped and every query is answered or lost.
func (f *flow) receive(sent <-chan struct{}) {
	defer f.conn.Close()
	buffer := make([]byte, dns.MaxMsgSize)
	for {
		select {
		case <-sent:
			if f.sweep() == 0 {
				return
			}
		default:
			f.sweep()
		}
		_ = f.conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond)) // only fails on a closed socket
		n, err := f.conn.Read(buffer)
		if err != nil {
			continue
		}
		m := new(dns.Msg)
		if err := m.Unpack(buffer[:n]); err != nil {
			f.recordFailure("an answer: %v", err)
			continue
		}
		f.mu.Lock()
		q, ok := f.open[m.Id]
		delete(f.open, m.Id)
		f.mu.Unlock()
		if !ok {
			f.recordFailure("an answer to nothing: %v", m)
			continue
		}
		f.checkAnswer("udp", q.question, m)
	}
}

// sweep drops lost queries and returns how many are outstanding.
func (f *flow) sweep() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, q := range f.open {
		if since := time.Since(q.at); since > late {
			delete(f.open, id)
			f.recordFailure("udp %s %s: lost, sent %v ago at %s", q.name, dns.TypeToString[q.qtype], since, q.at.Format(time.StampMicro))
		}
	}
	return len(f.open)
}

// connect queries over successive TCP connections. A server may close a connection before it answers (CoreDNS does so
// on shutdown with those it has accepted but not read). The client then retries on a new one (RFC 7766 section
// 6.2.4), and the query is lost if that fails too.
func (l *load) connect(ctx context.Context, server string) {
	client := dns.Client{Net: "tcp", Timeout: late}
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		q := l.questions[i%len(l.questions)]
		m := new(dns.Msg).SetQuestion(q.name, q.qtype)
		l.queries.Add(1)
		l.tcp.Add(1)
		r, _, err := client.Exchange(m, server)
		if err != nil {
			l.closed.Add(1)
			r, _, err = client.Exchange(m, server)
		}
		if err != nil {
			l.recordFailure("tcp %s: %v", q.name, err)
			continue
		}
		l.checkAnswer("tcp", q, r)
	}
}

func (l *load) checkAnswer(network string, q question, m *dns.Msg) {
	l.answered.Add(1)
	if got := answer(m); !slices.Contains(q.right, got) {
		l.recordFailure("%s %s %s: %s, want one of %q", network, q.name, dns.TypeToString[q.qtype], got, q.right)
	}
}

func (l *load) recordFailure(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bad++; len(l.failures) < maxFailures {
		l.failures = append(l.failures, fmt.Sprintf(format, args...))
	}
}

// end stops the load and requires that no answer was lost or wrong.
func (l *load) end(t *testing.T) {
	t.Helper()
	l.cancel()
	l.done.Wait()
	require.Zero(t, l.bad, "of %d queries:\n%s", l.queries.Load(), strings.Join(l.failures, "\n"))
	require.Equal(t, l.queries.Load(), l.answered.Load())
}
