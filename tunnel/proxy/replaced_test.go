package proxy_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/tunnel/proxy"
)

func TestSuccessorGetsNewStreams(t *testing.T) {
	a := authority(t)
	blue, green := start(t, a, "east", server(t, says("blue"))), start(t, a, "east", server(t, says("green")))
	blue.peer.Incarnation.UID, green.peer.Incarnation.UID = "blue", "green"
	var holder atomic.Pointer[cluster]
	holder.Store(blue)
	west := start(t, a, "west", nil, dialHolder(&holder), func(c *proxy.Config) {
		c.IncarnationOf = func(string) discovery.Incarnation { return holder.Load().peer.Incarnation }
	})
	west.route(blue)
	pooled := open(t, west)
	require.True(t, pooled.IsReusable())

	atSameAddress := &cluster{peer: green.peer}
	atSameAddress.peer.Addr = blue.peer.Addr
	holder.Store(green)
	west.route(atSameAddress)

	require.False(t, pooled.IsReusable())
	got, err := ask(t, west.forward(t, orders), "hello")
	require.NoError(t, err)
	require.Equal(t, "green: hello", got)
}

// dialHolder sends all new links to one tunnel, as a load balancer does.
func dialHolder(holder *atomic.Pointer[cluster]) func(*proxy.Config) {
	return func(c *proxy.Config) {
		c.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, holder.Load().peer.Addr)
		}
	}
}

// TestRefusingTunnelIsLeft: a cluster is retired while its tunnel serves a request, which then goes to its successor.
func TestRefusingTunnelIsLeft(t *testing.T) {
	a, gate := authority(t), &retiringGate{}
	var holder atomic.Pointer[cluster]
	var isReplaced atomic.Bool
	successor, blue := start(t, a, "east", server(t, says("green"))), server(t, says("blue"))

	serveUntilReplaced := func(from string, to proxy.Target) (netip.AddrPort, error) {
		if !isReplaced.Load() {
			return blue(from, to)
		}
		gate.isRetired.Store(true)
		holder.Store(successor)
		return netip.AddrPort{}, errors.New("no")
	}
	holder.Store(start(t, a, "east", serveUntilReplaced, func(c *proxy.Config) {
		gate.Gate = c.Gate
		c.Gate = gate
	}))
	west := start(t, a, "west", nil, dialHolder(&holder))
	west.route(holder.Load())
	addr := west.forward(t, orders)
	got, _ := ask(t, addr, "hello")
	require.Equal(t, "blue: hello", got)

	isReplaced.Store(true)
	got, _ = ask(t, addr, "hello")
	require.Equal(t, "green: hello", got)
}

// retiringGate refuses links once its cluster is retired.
type retiringGate struct {
	proxy.Gate
	isRetired atomic.Bool
}

func (g *retiringGate) Admit(string) error {
	if g.isRetired.Load() {
		return errors.New("retired")
	}
	return nil
}

func TestRetiredTunnelDrainsItsLinks(t *testing.T) {
	a, gate := authority(t), &retiringGate{}
	east := start(t, a, "east", server(t, says("east")), func(c *proxy.Config) {
		gate.Gate = c.Gate
		c.Gate = gate
	})
	west, north := start(t, a, "west", nil), start(t, a, "north", nil)
	west.route(east)
	north.route(east)
	pooled := open(t, west)
	open(t, north)

	gate.isRetired.Store(true)
	_, err := north.Open(t.Context(), orders, proxy.Client{}, nil)
	require.ErrorContains(t, err, "retired")
	wait.For(t, func(try wait.Try) { require.False(try, pooled.IsReusable()) })

	_, err = pooled.Write([]byte("hello"))
	require.NoError(t, err)
	_, err = pooled.Read(make([]byte, 1))
	require.NoError(t, err, "open connections continue")
}

func TestFlowMovesToSuccessor(t *testing.T) {
	a := authority(t)
	west := start(t, a, "west", nil)
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer socket.Close()
	go west.ForwardUDP(socket, orders)
	client, err := net.Dial("udp", socket.LocalAddr().String())
	require.NoError(t, err)
	defer client.Close()

	for _, uid := range []string{"blue", "green"} {
		at := udpServer(t, uid)
		east := start(t, a, "east", func(string, proxy.Target) (netip.AddrPort, error) { return at, nil })
		east.peer.Incarnation.UID = uid
		west.route(east)
		wait.For(t, func(try wait.Try) {
			_, _ = client.Write([]byte("hello"))
			_ = client.SetReadDeadline(time.Now().Add(time.Second))
			got := make([]byte, 100)
			n, _ := client.Read(got)
			require.Contains(try, string(got[:n]), uid)
		})
	}
}

// TestLearnedInstanceKeepsPooledStreams: that is no replacement. Stored data: a record of an earlier build has no instance.
func TestLearnedInstanceKeepsPooledStreams(t *testing.T) {
	a := authority(t)
	east := start(t, a, "east", server(t, says("east")))
	east.peer.Incarnation.UID = "git"
	var current atomic.Pointer[discovery.Incarnation]
	current.Store(&east.peer.Incarnation)
	west := start(t, a, "west", nil, func(c *proxy.Config) {
		c.IncarnationOf = func(string) discovery.Incarnation { return *current.Load() }
	})
	west.route(east)
	pooled := open(t, west)

	current.Store(&discovery.Incarnation{UID: "git", Instance: "blue"})
	require.True(t, pooled.IsReusable())
}
