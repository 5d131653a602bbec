//go:build linux

package tunnel

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// exchange connects, and returns with the first byte of the answer.
func exchange(addr string) error {
	c, err := openConnection(addr, 5*time.Second)
	if err == nil {
		_ = c.Close()
	}
	return err
}

// openConnection returns a connection on which the server has answered, and which ends after a time.
func openConnection(addr string, timeout time.Duration) (net.Conn, error) {
	c, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}
	_ = c.SetDeadline(time.Now().Add(timeout))
	if err := ping(c); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

func ping(c net.Conn) error {
	_, err := c.Write([]byte("r"))
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return err
}

// requests returns the times of some requests on one connection, sorted, in milliseconds.
func requests(tb testing.TB, network, addr string) (times []float64) {
	c, err := net.Dial(network, addr)
	require.NoError(tb, err)
	defer c.Close()
	require.NoError(tb, c.SetDeadline(time.Now().Add(time.Minute)))
	b := make([]byte, 200)
	b[0] = 'r'
	for range 1000 {
		began := time.Now()
		_, err := c.Write(b)
		require.NoError(tb, err)
		_, err = io.ReadFull(c, b)
		require.NoError(tb, err)
		times = append(times, milliseconds(time.Since(began)))
	}
	slices.Sort(times)
	return times
}

// firstBytes opens n connections, with a pause between them, and returns the milliseconds until the first byte of each.
func firstBytes(tb testing.TB, addr string, n int, pause time.Duration) []float64 {
	times := make([]float64, n)
	var group errgroup.Group
	for i := range times {
		group.Go(func() error {
			began := time.Now()
			err := exchange(addr)
			times[i] = milliseconds(time.Since(began))
			return err
		})
		time.Sleep(pause)
	}
	require.NoError(tb, group.Wait())
	return times
}

// besideBulk measures a lossy path that carries two downloads. It returns the p99 of new connections' first bytes, and that of the
// requests on the worst of eight connections that were open before, and so are on all links.
func besideBulk(tb testing.TB, addr string) []float64 {
	var open []net.Conn
	for range 8 {
		c, err := openConnection(addr, time.Minute)
		require.NoError(tb, err)
		defer c.Close()
		open = append(open, c)
	}
	lossPercent.Store(1)
	defer lossPercent.Store(0)
	for range 2 {
		c, err := net.Dial("tcp", addr)
		require.NoError(tb, err)
		defer c.Close()
		_, err = c.Write([]byte("d"))
		require.NoError(tb, err)
		go io.Copy(io.Discard, c)
	}
	time.Sleep(2 * time.Second)
	var group errgroup.Group
	worst, end := make([]float64, len(open)), time.Now().Add(8*time.Second)
	for i, c := range open {
		group.Go(func() (err error) {
			var times []float64
			for began := time.Now(); err == nil && began.Before(end); began = time.Now() {
				err = ping(c)
				times = append(times, milliseconds(time.Since(began)))
			}
			worst[i] = p99(times)
			return err
		})
	}
	first := p99(firstBytes(tb, addr, 400, 20*time.Millisecond))
	require.NoError(tb, group.Wait())
	return []float64{first, slices.Max(worst)}
}

// besideManyDownloads returns the median of new connections' first bytes on a slow path that 32 downloads fill.
func besideManyDownloads(tb testing.TB, addr string) float64 {
	defer time.Sleep(20 * roundTrip) // until the path is empty
	bytesPerSecond.Store(10e6 / 8)
	defer bytesPerSecond.Store(0)
	for range 32 {
		c, err := net.Dial("tcp", addr)
		require.NoError(tb, err)
		defer c.Close()
		_, err = c.Write([]byte("d"))
		require.NoError(tb, err)
		go io.Copy(io.Discard, c)
		time.Sleep(200 * time.Millisecond)
	}
	times := make([]float64, 15)
	for i := range times {
		began := time.Now()
		_ = exchange(addr) // one that fails has taken its 5 s
		times[i] = milliseconds(time.Since(began))
	}
	return median(times)
}

func download(tb testing.TB, addr string, length time.Duration) (bytes float64, took time.Duration) {
	c, err := net.Dial("tcp", addr)
	require.NoError(tb, err)
	defer c.Close()
	_, err = c.Write([]byte("d"))
	require.NoError(tb, err)
	b := make([]byte, 256<<10)
	began := time.Now()
	for time.Since(began) < length {
		n, err := c.Read(b)
		require.NoError(tb, err)
		bytes += float64(n)
	}
	return bytes, time.Since(began)
}

// calls makes some calls and returns how many. After too many of them the system needs time
// to find a free port.
func calls(tb testing.TB, addr string) float64 {
	const count = 100
	for range count {
		require.NoError(tb, exchange(addr))
	}
	return count
}

// memory opens connections, and returns how many KiB each takes at both ends while it is idle.
func memory(b *testing.B, w way) (sizes []float64) {
	if len(w.processes) == 0 {
		return []float64{0, 0}
	}
	var before []int
	for _, p := range w.processes {
		before = append(before, p.resident(b))
	}
	open := make([]net.Conn, *idle/w.share)
	defer func() {
		for _, c := range open {
			if c != nil {
				_ = c.Close()
			}
		}
	}()
	var group errgroup.Group
	group.SetLimit(16)
	for i := range open {
		group.Go(func() error {
			c, err := net.Dial("tcp", w.near)
			if err != nil {
				return err
			}
			open[i] = c
			b := make([]byte, 60<<10)
			b[0] = 'r'
			if _, err = c.Write(b); err == nil {
				_, err = io.ReadFull(c, b)
			}
			return err
		})
	}
	require.NoError(b, group.Wait())
	for i, p := range w.processes {
		sizes = append(sizes, float64(p.resident(b)-before[i])/float64(len(open))/1024)
	}
	return sizes
}

func (w way) cpu(tb testing.TB) (sum time.Duration) {
	for _, p := range w.processes {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", p.pid))
		require.NoError(tb, err)
		for _, thread := range threads {
			text, err := os.ReadFile(thread)
			require.NoError(tb, err)
			var ns int64
			_, err = fmt.Sscan(string(text), &ns)
			require.NoError(tb, err)
			sum += time.Duration(ns)
		}
	}
	return sum
}

// resident is the memory of a process, in bytes.
func (p process) resident(tb testing.TB) int {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", p.pid))
	require.NoError(tb, err)
	var size, pages int
	_, err = fmt.Sscan(string(text), &size, &pages)
	require.NoError(tb, err)
	return pages * os.Getpagesize()
}
