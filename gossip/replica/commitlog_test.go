package replica

import (
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// logLines is a log in memory.
type logLines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logLines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// with are the lines that hold all the given texts.
func (l *logLines) with(texts ...string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []string
	for line := range strings.Lines(l.text.String()) {
		all := true
		for _, text := range texts {
			all = all && strings.Contains(line, text)
		}
		if all {
			out = append(out, line)
		}
	}
	return out
}

// TestCommitsAreLogged: at the debug level, and only there, a node tells each
// version that it makes current, in order and with what changed.
func TestCommitsAreLogged(t *testing.T) {
	p, n := newPKI(t), &network{}
	west := n.start(t, p, "w0.west", "west")
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo} {
		t.Run(level.String(), func(t *testing.T) {
			log := &logLines{}
			s, err := NewSubscriber(SubscriberConfig{
				Watchers: []string{west.peer.Addr}, Identity: p.Identity("west", trust.Agent), Table: discovery.NewTable(),
				Logger: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: level})),
			})
			require.NoError(t, err)
			follow(t, s)
			west.publisher.Update(whole("west", service("user", 1)))
			stop := west.lead(t, &counter{})
			eventually(t, "first", func(try wait.Try) { require.Equal(try, 1, ready(s.Table(), "user", "west")) })
			west.publisher.Update(discovery.Update{Services: []*discovery.Service{service("user", 0)}})
			eventually(t, "changed", func(try wait.Try) { require.Zero(try, ready(s.Table(), "user", "west")) })
			west.publisher.Update(whole("west"))
			eventually(t, "removed", func(try wait.Try) { require.Equal(try, -1, ready(s.Table(), "user", "west")) })
			stop()
			lines := log.with("part committed", "cluster=west", "uid=uid-west")
			if level > slog.LevelDebug {
				require.Empty(t, lines)
				return
			}
			require.Len(t, lines, 3)
			require.Contains(t, lines[0], ` seq=1 `)
			require.Regexp(t, `root=[0-9a-f]{16} items=2 changed="c@[0-9a-f]{16} s/production/user@[0-9a-f]{16}" removed=""`, lines[0])
			require.Regexp(t, `seq=2 .*items=2 changed=s/production/user@[0-9a-f]{16} removed=""`, lines[1])
			require.Regexp(t, `seq=3 .*items=1 changed="" removed=s/production/user`, lines[2])
		})
	}
}

// TestRetirementIsLogged: peers log a cluster's retirement and its undo.
func TestRetirementIsLogged(t *testing.T) {
	p, n := newPKI(t), &network{}
	west := n.start(t, p, "w0.west", "west")
	west.publisher.Update(whole("west"))
	west.lead(t, &counter{})
	east := n.start(t, p, "e0.east", "east")
	east.publisher.Update(whole("east", service("user", 3)))
	east.lead(t, &counter{})
	log := &logLines{}
	s, err := NewSubscriber(SubscriberConfig{
		Watchers: []string{west.peer.Addr}, Identity: p.Identity("west", trust.Agent), Table: discovery.NewTable(),
		Logger: slog.New(slog.NewTextHandler(log, nil)),
	})
	require.NoError(t, err)
	follow(t, s)
	eventually(t, "the agent has it", func(try wait.Try) { require.Equal(try, 3, ready(s.Table(), "user", "east")) })

	m := retirement(p, west)
	_, err = m.Do(within(t))
	require.NoError(t, err)
	eventually(t, "retired", func(try wait.Try) {
		require.Len(try, log.with("level=WARN", "cluster was retired", "cluster=east", "uid=uid-east"), 1)
	})
	m.Undo = true
	_, err = m.Do(within(t))
	require.NoError(t, err)
	eventually(t, "let back", func(try wait.Try) { require.Len(try, log.with("cluster is not retired any more", "cluster=east"), 1) })
}
