//go:build linux

package dnsperf

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/ipv4"
)

// BenchmarkPublishedMemory measures the peak resident memory of a name server with 10,000 hosts in two clusters, which a million
// networks query.
func BenchmarkPublishedMemory(b *testing.B) {
	const hosts, maxMiB = 10_000, 128.0
	west := publishHosts(b, hosts, "")
	s := startNameServer(b, west, hosts)

	if s.profile != "" {
		require.NoError(b, fetch("http://"+s.profile+"/debug/pprof/heap?gc=1", filepath.Join(*profiles, "published-heap.prof")))
	}
	for b.Loop() {
		b.ReportMetric(float64(queryFromAllNetworks(b, s, hosts)), "standby-answers")
	}
	peak := memoryMiB(b, s.PID(), "VmHWM")
	b.Logf("peak %.0f MiB, of which the binary's pages are %.0f MiB", peak, memoryMiB(b, s.PID(), "RssFile")) // a failure prints no metrics
	b.ReportMetric(peak, "peak-MiB")
	b.ReportMetric(memoryMiB(b, s.PID(), "RssAnon"), "anonymous-MiB")

	const idle = 20 * time.Second
	b.ReportMetric(100*cpuDuring(b, idle, s.PID()).Seconds()/idle.Seconds(), "idle-%cpu")
	b.ReportMetric(0, "ns/op")
	require.LessOrEqual(b, peak, maxMiB, "peak resident memory in MiB")
}

// queryFromAllNetworks sends one query from each /24 of 240.0.0.0/4, because the rate limit counts by /24. It returns how many
// answers named the standby, which happens when a busy machine makes health checks time out.
func queryFromAllNetworks(tb testing.TB, s *server, hosts int) (standby int) {
	const networks, window = 1 << 20, 64
	addLocalRoute(tb, "240.0.0.0/4")
	to, err := net.ResolveUDPAddr("udp4", s.addr)
	require.NoError(tb, err)
	socket, err := net.ListenPacket("udp4", ":0")
	require.NoError(tb, err)
	defer socket.Close()
	conn := ipv4.NewPacketConn(socket)

	buffer := make([]byte, dns.MinMsgSize)
	for first := 0; first < networks; first += window {
		for n := first; n < first+window; n++ {
			query, err := new(dns.Msg).SetQuestion(qname(n%hosts)+".", dns.TypeA).Pack()
			require.NoError(tb, err)
			_, err = conn.WriteTo(query, &ipv4.ControlMessage{Src: net.IPv4(byte(240+n>>16), byte(n>>8), byte(n), 1)}, to)
			require.NoError(tb, err)
		}
		require.NoError(tb, socket.SetReadDeadline(time.Now().Add(5*time.Second)))
		for range window {
			size, _, err := socket.ReadFrom(buffer)
			require.NoError(tb, err)
			var reply dns.Msg
			require.NoError(tb, reply.Unpack(buffer[:size]))
			require.Len(tb, reply.Answer, 1)
			if !namesPrimary(&reply) {
				standby++
			}
		}
	}
	return standby
}

// cpuDuring waits, and returns the processor time that a process has used meanwhile.
func cpuDuring(tb testing.TB, length time.Duration, pid int) time.Duration {
	before, err := cpuTime(pid)
	require.NoError(tb, err)
	time.Sleep(length)
	after, err := cpuTime(pid)
	require.NoError(tb, err)
	return after - before
}

// memoryMiB returns a field of proc(5)'s status.
func memoryMiB(tb testing.TB, pid int, field string) float64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	require.NoError(tb, err)
	_, rest, found := strings.Cut(string(status), field+":")
	require.True(tb, found, field)
	kiB, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	require.NoError(tb, err)
	return kiB / 1024
}
