//go:build linux

package tunnel

import (
	"flag"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

var sustain = flag.Duration("sustain", 2*time.Minute, "length of the load of short connections; TIME_WAIT lasts a minute")

// socketBuffer keeps the buffers of stalled clients and their servers small beside those of the proxies.
const socketBuffer = 16 << 10

// atRate calls f n times, 1,000 times a second, and returns how many calls failed.
func atRate(n int, f func() error) float64 {
	var failed atomic.Int64
	var calls sync.WaitGroup
	began := time.Now()
	for i := range n {
		time.Sleep(time.Until(began.Add(time.Duration(i) * time.Millisecond)))
		calls.Go(func() {
			if err := f(); err != nil && failed.Add(1) <= 3 {
				fmt.Printf("call %d of %d failed after %v: %v\n", i, n, time.Since(began)-time.Duration(i)*time.Millisecond, err)
			}
		})
	}
	calls.Wait()
	return float64(failed.Load())
}

// stalledReaders starts 1,000 downloads that are never read. It returns the MiB of both processes and of all sockets, and the p99 of
// another client's requests.
func stalledReaders(tb testing.TB, w way) []float64 {
	var before int
	for now := socketMemory(tb); before == 0 || now < before-1<<20; now = socketMemory(tb) { // until the last way has freed its buffers
		before = now + 1
		time.Sleep(time.Second)
	}
	for range 1000 {
		c, err := net.Dial("tcp", w.near)
		require.NoError(tb, err)
		defer c.Close()
		require.NoError(tb, c.(*net.TCPConn).SetReadBuffer(socketBuffer))
		_, err = c.Write([]byte("s"))
		require.NoError(tb, err)
	}
	for busy := time.Second; busy > 50*time.Millisecond; { // until all buffers are full
		began := w.cpu(tb)
		time.Sleep(time.Second)
		busy = w.cpu(tb) - began
	}
	bytes := socketMemory(tb) - before
	for _, p := range w.processes {
		bytes += p.resident(tb)
	}
	return []float64{float64(bytes) / (1 << 20), p99(requests(tb, "tcp", w.near))}
}

// socketMemory returns the bytes in all TCP sockets of the machine.
func socketMemory(tb testing.TB) int {
	text, err := os.ReadFile("/proc/net/sockstat")
	require.NoError(tb, err)
	pages, err := strconv.Atoi(string(regexp.MustCompile(`TCP:.* mem (\d+)`).FindSubmatch(text)[1]))
	require.NoError(tb, err)
	return pages * os.Getpagesize()
}

// serveBehindVeth runs a server in another network namespace, because Linux reuses ports on loopback. It also limits the ephemeral
// ports to as many as a tunnel Pod has.
func serveBehindVeth(tb testing.TB) netip.AddrPort {
	const ports = "/proc/sys/net/ipv4/ip_local_port_range"
	require.NoError(tb, os.WriteFile(ports, []byte("32768 51743"), 0o600))
	var l net.Listener
	var inside sync.WaitGroup
	inside.Go(func() {
		runtime.LockOSThread() // and never unlocked, so that the thread ends with the goroutine
		require.NoError(tb, unix.Unshare(unix.CLONE_NEWNET))
		command(tb, fmt.Sprint("ip link add eth0 up type veth peer name servers netns ", os.Getpid()))
		command(tb, "ip addr add 198.18.1.2/30 dev eth0")
		l = listen(tb, "198.18.1.2:80")
	})
	inside.Wait()
	command(tb, "ip addr add 198.18.1.1/30 dev servers")
	command(tb, "ip link set servers up")
	return serve(tb, l)
}

// shortConnections returns how many fail. The target is absolute and takes minutes, so only the tunnel is measured.
func shortConnections(w way) []float64 {
	if w.name != "tunnel" {
		return []float64{math.NaN()}
	}
	var clients atomic.Int32
	return []float64{atRate(int(sustain.Milliseconds()), func() error {
		n := int(clients.Add(1)) // they are many Pods, and have enough ports
		from := net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, 0, byte(n/20_000)), Port: 10_000 + n%20_000}}
		c, err := from.Dial("tcp", w.near)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(5 * time.Second))
		return ping(c)
	})}
}

// addNAT leaves 64 source ports for each distant destination, as Google's Cloud NAT does by default.
func addNAT(tb testing.TB) {
	command(tb, "nft add table ip nat")
	command(tb, "nft add chain ip nat out { type nat hook postrouting priority 100 ; }")
	command(tb, "nft add rule ip nat out ip daddr "+there+" ct state new meta l4proto { tcp, udp } snat to "+here+":60000-60063")
}

// throughNAT returns how many of 5,000 connections cannot be opened, and how many lookups are lost while the others are open.
func throughNAT(w way) []float64 {
	open := make(chan net.Conn, 5000)
	failed := atRate(cap(open), func() error {
		c, err := openConnection(w.far, 3*time.Second)
		if err == nil {
			open <- c
		}
		return err
	})
	close(open)
	defer func() {
		for c := range open {
			_ = c.Close()
		}
	}()
	if w.farUDP == "" {
		return []float64{failed, math.NaN()}
	}
	return []float64{failed, atRate(10_000, func() error {
		c, err := net.Dial("udp", w.farUDP)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(2 * time.Second))
		return ping(c)
	})}
}
