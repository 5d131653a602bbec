package demo

import (
	"context"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/internal/status/api"
	"github.com/isthmus-dns/isthmus/test/lib/logbuffer"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
	"github.com/isthmus-dns/isthmus/test/lib/watchertest"
)

func TestHostMovesWhenPrimaryIsSwitchedOff(t *testing.T) {
	t.Chdir(t.TempDir())
	watchertest.WritePKI(t, "new/pki", clusterset, "west", "central", "east", "edge") // cheap with the race detector
	ctx, cancel := context.WithCancel(t.Context())
	var out logbuffer.Buffer
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, Options{Dir: "new", Out: &out, Shift: 220}) }()
	defer func() {
		cancel()
		require.NoError(t, <-ended)
	}()
	wait.For(t, func(try wait.Try) { require.Contains(try, out.String(), "Ready after") })
	require.Contains(t, out.String(), "dig @127.221.0.53 -p 1273 +noall +answer shop.apps.example.com\n")
	requireAnswer := func(want string) {
		wait.For(t, func(try wait.Try) {
			for _, server := range []string{"127.221.0.53:1273", "127.222.0.53:1273"} {
				require.Equal(try, want, lookUp(ctx, server, "shop.apps.example.com.").String(), server)
			}
		})
	}
	requireAnswer("127.223.0.80")
	west, err := api.NewClient("127.0.0.1:8301")
	require.NoError(t, err)
	wait.For(t, func(try wait.Try) {
		status, err := west.Status(ctx)
		require.NoError(try, err)
		require.Empty(try, status.Problems)
	})

	response, err := http.PostForm("http://127.0.0.1:8304/switch", url.Values{"cluster": {"east"}, "what": {"cluster"}, "on": {"false"}})
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	requireAnswer("127.222.0.80")
}

// TestDirectoryWithoutZone: the guide of an older directory does not wait for the host, and does not mention it.
func TestDirectoryWithoutZone(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow for the race detector")
	}
	const shift = 230
	t.Chdir(t.TempDir())
	shifted := newClusters(shift)
	require.NoError(t, prepare("old", shifted))
	cutAt := func(file, text string) {
		whole, err := os.ReadFile(file)
		require.NoError(t, err)
		before, _, found := strings.Cut(string(whole), text)
		require.True(t, found)
		require.NoError(t, os.WriteFile(file, []byte(before), 0o600))
	}
	cutAt(filepath.Join("old", "Corefile"), "# the name server")
	for _, c := range shifted {
		cutAt(configFile("old", c), "publish:")
		require.NoError(t, os.RemoveAll(filepath.Join("old", c.name, "shop.yaml")))
	}
	out := runUntilReady(t, "old", shift)
	require.NotContains(t, out, "Not all of the demo's services resolve")
	require.NotContains(t, out, "example.com")
}
