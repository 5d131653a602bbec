package requests_test

import (
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery/httprule"
	"github.com/isthmus-dns/isthmus/test/lib/simshop"
	"github.com/isthmus-dns/isthmus/tunnel/report"
)

// simulate starts a shop 20 ms away, with one Pod in north and some in east.
func simulate(t *testing.T, config simshop.Config, pods int, server simshop.Server) (*simshop.Shop, []*simshop.Pod) {
	config.Delay = 10 * time.Millisecond
	s := simshop.New(t, config)
	s.AddPod(simshop.North, server)
	var east []*simshop.Pod
	for range pods {
		east = append(east, s.AddPod(simshop.East, server))
	}
	time.Sleep(time.Second)
	return s, east
}

// forProtocols runs a test in a bubble for each protocol, or for all.
func forProtocols(t *testing.T, test func(*testing.T, simshop.Protocol), protocols ...simshop.Protocol) {
	t.Parallel()
	if len(protocols) == 0 {
		protocols = simshop.Protocols
		if testing.Short() { // one for each version of HTTP
			protocols = []simshop.Protocol{simshop.HTTP1, simshop.GRPC}
		}
	}
	for _, protocol := range protocols {
		t.Run(string(protocol), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, protocol) })
		})
	}
}

func podNamed(t *testing.T, pods []*simshop.Pod, r simshop.Result) *simshop.Pod {
	t.Helper()
	require.NoError(t, r.Err)
	i := slices.IndexFunc(pods, func(p *simshop.Pod) bool { return p.Name == r.Pod })
	require.GreaterOrEqual(t, i, 0, r.Pod)
	return pods[i]
}

// atOnce sends n requests together, and counts the results by cluster.
func atOnce(c *simshop.Client, n int, r simshop.Request) map[string]int {
	var mu sync.Mutex
	var all sync.WaitGroup
	counts := map[string]int{}
	for range n {
		all.Go(func() {
			result := c.Do(r)
			mu.Lock()
			defer mu.Unlock()
			counts[result.Cluster()]++
		})
	}
	all.Wait()
	return counts
}

func TestPodLeavesEndpoints(t *testing.T) {
	for name, clusterIP := range map[string]bool{"listed Pods": false, "ClusterIP": true} {
		t.Run(name, func(t *testing.T) {
			forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
				s, pods := simulate(t, simshop.Config{ClusterIP: clusterIP}, 3, simshop.Server{})
				c := s.NewClient(protocol)
				old := podNamed(t, pods, c.Do(simshop.Request{}))
				old.Leave()
				time.Sleep(simshop.GossipDelay + time.Millisecond)
				for range 30 {
					require.NotSame(t, old, podNamed(t, pods, c.Do(simshop.Request{})))
				}
			})
		})
	}
}

// A Pod that has left the endpoints exits after its preStop sleep. It must get no request from then on, even if kube-proxy was
// slower to drop it than the record. A polling client notices the change late, and needs a sleep of the real lag plus kubeProxyLag.
func TestPodLeavesClusterIPLate(t *testing.T) {
	const preStop = 5 * time.Second
	both, onlyGRPC := []simshop.Protocol{simshop.HTTP1, simshop.GRPC}, []simshop.Protocol{simshop.GRPC}
	cases := map[string]struct {
		protocols   []simshop.Protocol
		lag, pause  time.Duration
		longStreams int // as many as maxRetired suspend the expiry of connections
	}{
		"busy":         {protocols: both, lag: 2500 * time.Millisecond, pause: 300 * time.Millisecond},
		"polling":      {protocols: both, lag: 1500 * time.Millisecond, pause: 2800 * time.Millisecond},
		"long streams": {protocols: onlyGRPC, lag: 2500 * time.Millisecond, pause: 300 * time.Millisecond, longStreams: 24},
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
				s, pods := simulate(t, simshop.Config{ClusterIP: true, KubeProxyLag: tc.lag}, 4, simshop.Server{})
				time.Sleep(tc.lag)
				old, leaves := pods[0], time.Now().Add(12*time.Second)
				time.AfterFunc(time.Until(leaves), old.Leave)

				var clients sync.WaitGroup
				for i := range 24 { // kube-proxy picks at random, so a few clients might never get the old Pod
					c := s.NewClient(protocol)
					clients.Go(func() {
						time.Sleep(time.Duration(i) * tc.pause / 24)
						for ends := leaves.Add(2 * preStop); time.Now().Before(ends); time.Sleep(tc.pause) {
							r := c.Do(simshop.Request{})
							assert.NoError(t, r.Err)
							if since := r.Sent.Sub(leaves); since >= preStop {
								assert.NotEqual(t, old.Name, r.Pod, "after %s", since)
							}
						}
					})
					if tc.longStreams > 0 {
						clients.Go(func() {
							time.Sleep(time.Until(leaves))
							atOnce(c, tc.longStreams, simshop.Request{Wait: 2 * preStop})
						})
					}
				}
				clients.Wait()
			}, tc.protocols...)
		})
	}
}

func TestRetryGoesToAnotherServer(t *testing.T) {
	forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
		rule := httprule.Rule{Retries: httprule.Retries{Attempts: 1, ServerErrors: true, GRPCCodes: []string{"13"}}}
		s, pods := simulate(t, simshop.Config{Rule: rule}, 2, simshop.Server{})
		s.Cut(simshop.North, true)
		c := s.NewClient(protocol)
		podNamed(t, pods, c.Do(simshop.Request{})).SetFault(simshop.Errors)
		require.Equal(t, map[string]int{"east": 20}, c.Count(20, simshop.Request{}))
	})
}

func TestAffinityKeepsServer(t *testing.T) {
	for name, clusterIP := range map[string]bool{"listed Pods": false, "ClusterIP": true} {
		t.Run(name, func(t *testing.T) {
			forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
				s, _ := simulate(t, simshop.Config{Affine: true, ClusterIP: clusterIP}, 4, simshop.Server{})
				c := s.NewClient(protocol)
				first := c.Do(simshop.Request{})
				require.NoError(t, first.Err)
				for i := range 40 {
					time.Sleep(time.Duration(i%8) * time.Second)
					if i%10 == 0 {
						s.AddPod(simshop.East, simshop.Server{})
					}
					require.Equal(t, first.Pod, c.Do(simshop.Request{}).Pod)
				}
			}, simshop.HTTP1, simshop.HTTP2, simshop.GRPC)
		})
	}
}

func TestHTTP2SpreadsOverServers(t *testing.T) {
	forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
		s, _ := simulate(t, simshop.Config{}, 4, simshop.Server{})
		c := s.NewClient(protocol)
		c.Count(40, simshop.Request{})
		byPod := map[string]int{}
		for range 100 {
			byPod[c.Do(simshop.Request{}).Pod]++
		}
		require.Equal(t, []int{25, 25, 25, 25}, slices.Collect(maps.Values(byPod)))
	}, simshop.HTTP2, simshop.GRPC)
}

func TestBurstBeyondStreamLimit(t *testing.T) {
	t.Parallel()
	limits := []int{1, 10, 32}
	if testing.Short() {
		limits = []int{10}
	}
	for _, limit := range limits {
		synctest.Test(t, func(t *testing.T) {
			s, _ := simulate(t, simshop.Config{}, 1, simshop.Server{MaxStreams: limit})
			got := atOnce(s.NewClient(simshop.GRPC), 300, simshop.Request{Wait: 50 * time.Millisecond})
			require.Equal(t, map[string]int{"east": 300}, got, "limit %d", limit)
		})
	}
}

// TestServerDrainsBesideLongStream: its connection takes no further stream, which must not be mistaken for a full one.
func TestServerDrainsBesideLongStream(t *testing.T) {
	forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
		s, pods := simulate(t, simshop.Config{}, 1, simshop.Server{})
		c := s.NewClient(protocol)
		long := make(chan simshop.Result)
		go func() { long <- c.Do(simshop.Request{Wait: 20 * time.Second}) }()
		time.Sleep(time.Second)
		go pods[0].Shutdown()
		time.Sleep(time.Second)
		require.Equal(t, "north", c.Do(simshop.Request{Timeout: time.Second}).Cluster())
		require.Equal(t, "east", (<-long).Cluster())
	}, simshop.HTTP2, simshop.GRPC)
}

// TestRenewalAddsNoLatency: a connection serves until its successor is open, so deadlines of one round trip hold.
func TestRenewalAddsNoLatency(t *testing.T) {
	forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
		if testing.Short() && protocol != simshop.GRPC {
			t.Skip("too slow for the race detector")
		}
		s, _ := simulate(t, simshop.Config{}, 3, simshop.Server{})
		c := s.NewClient(protocol)
		require.NoError(t, c.Do(simshop.Request{}).Err)
		pods := map[string]bool{}
		for range 600 {
			time.Sleep(400 * time.Millisecond)
			r := c.Do(simshop.Request{})
			require.Equal(t, 2*s.Delay, r.Took)
			pods[r.Pod] = true
		}
		require.Greater(t, len(pods), 1)
	}, simshop.HTTP1, simshop.HTTP2, simshop.GRPC)
}

// TestServerClosesIdleConnection: east's connection has been idle for almost 2 s when it is needed again, although the client has not.
func TestServerClosesIdleConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		config := simshop.Config{Ejection: 1900 * time.Millisecond, HasOneWriter: true} // so that all requests return at once
		s, pods := simulate(t, config, 1, simshop.Server{IdleTimeout: 2 * time.Second})
		c := s.NewClient(simshop.HTTP1)
		for pause := time.Duration(0); pause < 150*time.Millisecond; pause += 5 * time.Millisecond {
			pods[0].SetFault(simshop.Errors)
			require.Equal(t, map[string]int{"error": 5}, c.Count(5, simshop.Request{}))
			ejected := time.Now()
			pods[0].SetFault(simshop.Healthy)
			time.Sleep(1500 * time.Millisecond)
			require.Equal(t, "north", c.Do(simshop.Request{}).Cluster())
			time.Sleep(time.Until(ejected.Add(s.Ejection + pause)))
			require.Equal(t, "east", c.Do(simshop.Request{}).Cluster(), "after %s", time.Since(ejected))
		}
	})
}

// TestWaitingRequestsFollowEndpoints has a burst that waits for streams while the only Pod is replaced.
func TestWaitingRequestsFollowEndpoints(t *testing.T) {
	t.Parallel()
	for _, clusterIP := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			limited := simshop.Server{MaxStreams: 2}
			s, pods := simulate(t, simshop.Config{ClusterIP: clusterIP}, 1, limited)
			time.AfterFunc(2*time.Second, func() {
				s.AddPod(simshop.East, limited)
				pods[0].Leave()
			})
			time.AfterFunc(5*time.Second, pods[0].Kill)
			c := s.NewClient(simshop.GRPC)
			time.AfterFunc(3*time.Second, func() { atOnce(c, 100, simshop.Request{Wait: time.Second}) })
			require.Equal(t, map[string]int{"east": 300}, atOnce(c, 300, simshop.Request{Wait: time.Second}))
			maxDials := uint64(30)
			if clusterIP { // its 12 connections are replaced once more, when kube-proxy has followed
				maxDials += 12
			}
			require.LessOrEqual(t, trafficOf(s).Calls, maxDials)
		})
	}
}

func trafficOf(s *simshop.Shop) (sum report.Traffic) {
	for _, row := range report.TrafficOf(s.Metrics, simshop.West) {
		sum.Add(row)
	}
	return sum
}

func TestAffinitySurvivesBrokenURL(t *testing.T) {
	retries := httprule.Rule{Retries: httprule.Retries{Attempts: 2, ServerErrors: true, GRPCCodes: []string{"13"}}}
	for name, config := range map[string]simshop.Config{
		"listed Pods":          {Affine: true},
		"listed Pods, retries": {Affine: true, Rule: retries},
		"ClusterIP, retries":   {Affine: true, ClusterIP: true, Rule: retries},
	} {
		t.Run(name, func(t *testing.T) {
			forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
				s, _ := simulate(t, config, 4, simshop.Server{})
				c := s.NewClient(protocol)
				first := c.Do(simshop.Request{})
				require.NoError(t, first.Err)
				for range 12 {
					require.Error(t, c.Do(simshop.Request{Path: "/shop/broken", Status: 500}).Err)
					require.Equal(t, first.Pod, c.Do(simshop.Request{}).Pod)
				}
			}, simshop.HTTP2, simshop.GRPC)
		})
	}
}

// TestLongStreamsDoNotPileUpConnections: each error replaces a connection, which a long stream then keeps open.
func TestLongStreamsDoNotPileUpConnections(t *testing.T) {
	streams := 200
	if testing.Short() {
		streams = 40
	}
	forProtocols(t, func(t *testing.T, protocol simshop.Protocol) {
		s, _ := simulate(t, simshop.Config{}, 3, simshop.Server{})
		c := s.NewClient(protocol)
		for range streams {
			go c.Do(simshop.Request{Wait: time.Hour, Timeout: time.Hour})
			c.Do(simshop.Request{Status: 500})
			c.Count(3, simshop.Request{})
		}
		require.LessOrEqual(t, trafficOf(s).Open, uint64(25))
	}, simshop.GRPC)
}
