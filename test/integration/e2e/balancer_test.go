package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// balancer is a TCP load balancer: it forwards each connection to the next backend that accepts it.
type balancer struct {
	addr     string
	backends []string
	next     atomic.Uint32
	ctx      context.Context
}

// balance starts a balancer that runs until the test ends.
func balance(t testing.TB, backends ...string) *balancer {
	t.Helper()
	b := &balancer{addr: freeport.Addr(t), backends: backends}
	listener, err := net.Listen("tcp", b.addr)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	b.ctx = ctx
	var all sync.WaitGroup
	all.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			all.Go(func() { b.serve(client) })
		}
	})
	t.Cleanup(func() {
		cancel()
		listener.Close()
		all.Wait()
	})
	return b
}

func (b *balancer) serve(client net.Conn) {
	defer client.Close()
	for range b.backends {
		n := int(b.next.Add(1)) % len(b.backends)
		backend, err := net.DialTimeout("tcp", b.backends[n], time.Second)
		if err != nil {
			continue
		}
		defer backend.Close()
		defer context.AfterFunc(b.ctx, func() {
			client.Close()
			backend.Close()
		})()
		var back sync.WaitGroup
		back.Go(func() { forward(client, backend) })
		forward(backend, client)
		back.Wait()
		return
	}
}

func forward(to, from net.Conn) {
	if _, err := io.Copy(to, from); err != nil {
		to.Close()
		from.Close()
		return
	}
	_ = to.(*net.TCPConn).CloseWrite() // fails only if it is closed already
}

// testOneAddress checks that all watchers find one another although each cluster's watchers share an address, and
// that no connection was refused for reaching the wrong watcher, unless the intended one had not started.
func testOneAddress(t *testing.T, cs *clusterset) {
	cs.meet(t)
	handedOn := 0.0
	for _, s := range cs.sites {
		for _, w := range s.watchers {
			wait.Within(t, waitTimeout, func(try wait.Try) {
				require.Equal(try, 1.0, w.metric(t, `isthmus_transport_siblings`))
			}, w.Name)
			wrong := w.metric(t, `isthmus_transport_refused_total{reason="member"}`)
			early := w.metric(t, `isthmus_transport_splices_total{result="unknown"}`) +
				w.metric(t, `isthmus_transport_splices_total{result="unreachable"}`)
			require.LessOrEqual(t, wrong, early, "%s refused who it should have handed on", w.Name)
			t.Logf("%s refused %v while its sibling started", w.Name, wrong)
			handedOn += w.metric(t, `isthmus_transport_splices_total{result="ok"}`)
		}
	}
	require.Positive(t, handedOn, "the load balancers hit by chance")
	t.Logf("%v connections were handed on", handedOn)
}

// meet waits until every watcher knows all of them.
func (cs *clusterset) meet(t *testing.T) {
	t.Helper()
	var want []string
	for _, s := range cs.sites {
		for n := range s.watchers {
			want = append(want, fmt.Sprintf("watcher-%d.%s", n, s.name))
		}
	}
	slices.Sort(want)
	for _, s := range cs.sites {
		for _, w := range s.watchers {
			wait.For(t, func(try wait.Try) { require.Equal(try, w.members(), want) }, "members of %s", w.Name)
		}
	}
}

// metric is a metric's value, 0 if it is not there.
func (w *watcher) metric(t testing.TB, name string) float64 {
	t.Helper()
	text := w.get("/metrics")
	require.NotEmpty(t, text)
	for line := range bytes.Lines(text) {
		if value, ok := strings.CutPrefix(string(line), name+" "); ok {
			v, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			require.NoError(t, err)
			return v
		}
	}
	return 0
}
