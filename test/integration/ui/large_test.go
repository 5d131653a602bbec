package ui

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

// TestLargeClusterset measures the page of a running watcher, such as that of `make bench-scale`: the time to first
// render, and the cost for the tab and the watcher.
func TestLargeClusterset(t *testing.T) {
	watcher := os.Getenv("ISTHMUS_PAGE")
	if watcher == "" {
		t.Skip("ISTHMUS_PAGE names no watcher: make bench-scale")
	}
	const long = 20 * time.Second
	b := openBrowser(t)
	do(b, chromedp.Navigate("about:blank")) // starts the browser
	began := time.Now()
	do(b, chromedp.Navigate(watcher+"/ui/"))
	b.find("link", "service")
	t.Logf("page: first view after %.2f s", time.Since(began).Seconds())
	require.Eventually(t, func() bool {
		return do(b, chromedp.Evaluate[bool](`document.querySelector(".verdict").innerText != ""`))
	}, waitTimeout, 100*time.Millisecond)
	t.Logf("page: the status after %.2f s; it is fetched every one or two minutes", time.Since(began).Seconds())
	// The watcher's other work varies by more than the page costs, so its own account of the requests is shown too.
	measure := func(view string) {
		do(b, chromedp.Evaluate[any]("performance.clearResourceTimings()"))
		all := cost(t, watcher, long)
		spent := do(b, chromedp.Evaluate[float64](`performance.getEntriesByType("resource").reduce((sum, e) => sum + (e.serverTiming[0]?.duration ?? 0), 0)`))
		t.Logf("page: with %s, the watcher takes %.1f %% of a core, and spends %.1f %% of the time in requests", view, all, spent/10/long.Seconds())
	}
	measure("the overview")
	b.click("link", "shared-service")
	b.find("heading", "shared-service")
	measure("a service of all clusters")
	t.Logf("page: the tab takes %d MB", tab(t)/1e6)
	b.inspect("large")
	do(b, chromedp.Navigate("about:blank"))
	t.Logf("page: without it, the watcher takes %.1f %% of a core", cost(t, watcher, long))
}

// cost returns how much of a processor a watcher takes, in percent.
func cost(t *testing.T, watcher string, long time.Duration) float64 {
	t.Helper()
	seconds := func() float64 {
		response, err := http.Get(watcher + "/metrics")
		require.NoError(t, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		_, rest, found := bytes.Cut(text, []byte("\nprocess_cpu_seconds_total "))
		require.True(t, found)
		line, _, _ := bytes.Cut(rest, []byte("\n"))
		value, err := strconv.ParseFloat(string(line), 64)
		require.NoError(t, err)
		return value
	}
	before := seconds()
	time.Sleep(long)
	return 100 * (seconds() - before) / long.Seconds()
}

// tab returns the private memory of the largest process that shows pages, in bytes.
func tab(t *testing.T) (most int) {
	t.Helper()
	processes, err := filepath.Glob("/proc/[0-9]*/cmdline")
	require.NoError(t, err)
	for _, file := range processes {
		command, _ := os.ReadFile(file) // it may have ended
		if !bytes.Contains(command, []byte("--type=renderer")) {
			continue
		}
		status, _ := os.ReadFile(filepath.Join(filepath.Dir(file), "status"))
		if _, rest, found := strings.Cut(string(status), "\nRssAnon:"); found {
			size, err := strconv.Atoi(strings.Fields(rest)[0])
			require.NoError(t, err)
			most = max(most, size*1024)
		}
	}
	return most
}
