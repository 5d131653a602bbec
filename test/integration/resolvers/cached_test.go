package resolvers

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/freeport"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

const (
	// ttl is the agent's TTL for records and for negative answers (SOA minimum), in seconds.
	ttl = 5
	// propagation bounds, generously, how long a change takes to reach the agent and a cache takes to refresh.
	propagation = 10 * time.Second
)

// cacheCorefile is a caching resolver as clusters have it: CoreDNS before us.
const cacheCorefile = `.:%[1]s {
    bind 127.0.0.1
    errors
    cache
    forward . %[2]s
}
`

// startCache runs a caching resolver in front of a cluster's agent.
func startCache(t *testing.T, c *cluster.Cluster) (addr string) {
	port := freeport.Port(t)
	file := filepath.Join(c.Dir, "Corefile-cache")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, cacheCorefile, port, c.DNS), 0o600))
	cmd := exec.Command(cluster.Binary(t), "dns", "--conf", file)
	log, err := os.Create(filepath.Join(c.Dir, "cache.log"))
	require.NoError(t, err)
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // fails only if it has ended by now
		_ = cmd.Wait()
		_ = log.Close()
	})
	return net.JoinHostPort("127.0.0.1", port)
}

// state is a server's answer for a name: whether it has addresses, and the TTL.
type state struct {
	exists bool
	ttl    uint32
}

func look(addr, name string) (state, error) {
	c := dns.Client{Timeout: 2 * time.Second}
	m, _, err := c.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), addr)
	switch {
	case err != nil:
		return state{}, err
	case m.Rcode == dns.RcodeSuccess && len(m.Answer) == 1:
		return state{true, m.Answer[0].Header().Ttl}, nil
	case m.Rcode == dns.RcodeNameError && len(m.Ns) == 1:
		return state{false, m.Ns[0].Header().Ttl}, nil
	}
	return state{}, fmt.Errorf("neither an address nor NXDOMAIN with SOA: %v", m)
}

// TestThroughACache checks that a cache keeps an outdated positive or negative answer no longer than the agent's TTL.
func TestThroughACache(t *testing.T) {
	needBinary(t)
	s := cluster.New(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	s.Start()
	cache := startCache(t, west)
	late := cluster.Service{Namespace: "shop", Name: "late", Ready: 1}
	const name = "late.shop.global."
	wait.Within(t, propagation, func(try wait.Try) {
		_, err := look(cache, name)
		require.NoError(try, err)
	}, "the cache answers")
	for _, step := range []struct {
		name   string
		exists bool
		do     func()
	}{
		{"created after a cached NXDOMAIN", true, func() { east.Export(late) }},
		{"removed after a cached answer", false, func() { east.Unexport(late) }},
		{"created again", true, func() { east.Export(late) }},
	} {
		s.Step(step.name, func(t *testing.T) { change(t, west, cache, name, step.exists, step.do) })
	}
}

// change creates or removes a name, and follows the answers of the agent and of the cache in front of it.
func change(t *testing.T, west *cluster.Cluster, cache, name string, exists bool, do func()) {
	kept := freshlyKept(t, cache, name, !exists)
	do()
	began := time.Now()
	wait.Within(t, propagation, func(try wait.Try) {
		now, err := look(west.DNS, name)
		require.NoError(try, err)
		require.Equal(try, exists, now.exists)
	}, "the agent knows")
	known := time.Now()
	// From here on the agent serves no old answer. The cache may serve its entry until the TTL expires, but must not renew it.
	left, queries := kept.ttl, 0
	for ; ; queries++ {
		now, err := look(cache, name)
		require.NoError(t, err)
		if now.exists == exists {
			require.LessOrEqual(t, now.ttl, uint32(ttl))
			break
		}
		require.LessOrEqual(t, now.ttl, left, "what is old counts down")
		left = now.ttl
		require.Less(t, time.Since(began), ttl*time.Second+propagation, "the cache serves the old answer for too long")
		time.Sleep(20 * time.Millisecond)
	}
	t.Logf("known to the agent after %v, through the cache %v later, in %d questions",
		known.Sub(began).Round(time.Millisecond), time.Since(known).Round(time.Millisecond), queries)
	if time.Since(began) < (ttl-1)*time.Second {
		require.Positive(t, queries, "the cache had it kept")
	}
}

// freshlyKept waits until the cache has just refreshed the current answer, so that the full TTL remains.
func freshlyKept(t *testing.T, cache, name string, exists bool) (kept state) {
	wait.Within(t, 2*ttl*time.Second+propagation, func(try wait.Try) {
		var err error
		kept, err = look(cache, name)
		require.NoError(try, err)
		require.Equal(try, exists, kept.exists)
		require.EqualValues(try, ttl, kept.ttl)
	}, "the cache refreshes")
	return kept
}
