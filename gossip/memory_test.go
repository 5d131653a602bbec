package gossip

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newLogCapture is a logger and what it wrote.
func newLogCapture() (*slog.Logger, *strings.Builder) {
	var b strings.Builder
	return slog.New(slog.NewTextHandler(&b, nil)), &b
}

var quiet = slog.New(slog.DiscardHandler)

// TestMemoryRejoinsAfterRestart: its seeds name no other cluster, or
// none that lives.
func TestMemoryRejoinsAfterRestart(t *testing.T) {
	for name, kill := range map[string]bool{"after a farewell": false, "after a crash": true} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && kill {
				t.Skip("too slow for the race detector")
			}
			bubble(t, func(t *testing.T, net *network) {
				dir := t.TempDir()
				dead := Resolver(resolverFunc(func(string) ([]netip.Addr, error) { return nil, errors.New("no such host") }))
				nodes := clusters(t, net, 3)
				defer func() { stopAll(nodes) }()
				west := net.start(t, Config{
					Name: "w0.west", Advertise: "10.0.0.9:7946", Join: []string{firstAddr}, Memory: OpenMemory(dir, quiet),
				})
				time.Sleep(time.Minute)
				require.Len(t, west.names(), 4)
				if kill {
					net.unplug("10.0.0.9:7946") // its farewell reaches nobody
					b, err := os.ReadFile(filepath.Join(dir, memoryFile))
					require.NoError(t, err)
					west.stop()
					require.NoError(t, os.WriteFile(filepath.Join(dir, memoryFile), b, 0o600))
				}
				west.stop()
				time.Sleep(time.Hour) // the others have forgotten it

				memory := OpenMemory(dir, quiet)
				require.Equal(t, 3, memory.Len())
				again := net.start(t, Config{
					Name: "w1.west", Advertise: "10.0.0.10:7946", Join: []string{"gone.example.net:7946"},
					Resolver: dead, Memory: memory,
				})
				defer again.stop()
				time.Sleep(settle)
				require.Equal(t, []string{"w0.c1", "w0.c2", "w0.c3", "w1.west"}, again.names())
			})
		})
	}
}

// TestMemoryWriteInterval: when members change, at most every 30 s, and at
// the end.
func TestMemoryWriteInterval(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		dir := t.TempDir()
		path := filepath.Join(dir, memoryFile)
		nodes := clusters(t, net, 2)
		defer func() { stopAll(nodes) }()
		west := net.start(t, Config{Name: "w0.west", Advertise: "10.0.0.9:7946", Join: []string{firstAddr}, Memory: OpenMemory(dir, quiet)})
		defer west.stop()
		time.Sleep(memoryInterval - time.Second)
		require.NoFileExists(t, path)
		time.Sleep(2 * time.Second)
		require.FileExists(t, path)
		require.NoFileExists(t, path+".tmp")
		require.NoError(t, os.Remove(path))
		time.Sleep(10 * memoryInterval)
		require.NoFileExists(t, path, "nothing changed")
		late := net.start(t, Config{Name: "w0.late", Advertise: "10.0.0.10:7946", Join: []string{firstAddr}})
		defer late.stop()
		time.Sleep(settle)
		west.stop()
		require.Equal(t, 3, OpenMemory(dir, quiet).Len())
	})
}

// TestMemoryReadOnlyDirectory: on Kubernetes it may be read-only.
func TestMemoryReadOnlyDirectory(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		file := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		log, text := newLogCapture()
		nodes := clusters(t, net, 2)
		defer func() { stopAll(nodes) }()
		west := net.start(t, Config{
			Name: "w0.west", Advertise: "10.0.0.9:7946", Join: []string{firstAddr}, Memory: OpenMemory(filepath.Join(file, "state"), log),
		})
		time.Sleep(10 * memoryInterval)
		require.Len(t, west.names(), 3)
		west.stop()
		require.Equal(t, 1, strings.Count(text.String(), "known members not saved"), text.String())
	})
}

// TestRememberedPeersExpire: how long one was lost goes on counting in the
// next process, without a clock.
func TestRememberedPeersExpire(t *testing.T) {
	bubble(t, func(t *testing.T, net *network) {
		dir := t.TempDir()
		OpenMemory(dir, quiet).write([]knownPeer{
			{name: "w0.old", addr: someAddr, lostFor: lostRetention - time.Hour},
			{name: "w0.young", addr: someAddr},
			{name: "w0.west", addr: someAddr},
		})
		west := net.start(t, Config{Name: "w0.west", Advertise: "10.0.0.9:7946", Memory: OpenMemory(dir, quiet)})
		time.Sleep(2 * time.Hour)
		west.stop()
		got := OpenMemory(dir, quiet).peers
		require.Len(t, got, 1)
		require.Equal(t, "w0.young", got[0].name)
		require.InDelta(t, 2*time.Hour, got[0].lostFor, float64(time.Minute))
	})
}

// TestDamagedMemory: what makes no sense is left out, and the rest is used.
func TestDamagedMemory(t *testing.T) {
	const good = "w0.east 10.0.0.1:1 0\n"
	for name, text := range map[string]string{
		"empty":      "",
		"truncated":  "w1.east 10.0",
		"no member":  "east 10.0.0.1:1 0",
		"no address": "w1.east nowhere 0",
		"nowhere":    "w1.east 0.0.0.0:1 0",
		"zone":       "w1.east [fe80::1%eth0]:1 0",
		"no number":  "w1.east 10.0.0.1:1 -1",
		"huge":       strings.Repeat("x", 2<<20),
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.WriteFile(filepath.Join(dir, memoryFile), []byte(good+text), 0o600))
			require.Equal(t, 1, OpenMemory(dir, quiet).Len())
		})
	}
	require.Zero(t, (*Memory)(nil).Len())
	require.Zero(t, OpenMemory(filepath.Join(t.TempDir(), "none"), quiet).Len())
}

func TestFullMemoryFits(t *testing.T) {
	var peers []knownPeer
	for i := range MaxMembers + 100 {
		name := fmt.Sprintf("%s%05d.%s", strings.Repeat("a", 58), i, strings.Repeat("b", 63))
		addr := netip.MustParseAddrPort("[2001:db8:1111:2222:3333:4444:5555:6666]:65535")
		peers = append(peers, knownPeer{name: name, addr: addr, lostFor: lostRetention - 1})
	}
	dir := t.TempDir()
	OpenMemory(dir, quiet).write(peers)
	require.Equal(t, MaxMembers, OpenMemory(dir, quiet).Len())
}
