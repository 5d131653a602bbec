// Package ui tests the status page of a running demo in a real browser.
package ui

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/dom"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

const (
	shift       = 40              // avoids the ports of a running demo
	waitTimeout = 2 * time.Minute // a busy machine shows the first view after 15 s
	service     = "payment-service.production"
)

// browser is a tab.
type browser struct {
	t       *testing.T
	ctx     context.Context
	console iter.Seq2[chromedp.ConsoleMessage, error]
}

func openBrowser(t *testing.T) *browser {
	t.Helper()
	program := ""
	for _, name := range []string{"chromium-headless-shell", "chromium", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil && program == "" {
			program = path
		}
	}
	if program == "" {
		t.Skip("no Chromium: make tools")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program), chromedp.NoSandbox, chromedp.WindowSize(1100, 640))
	allocator, cancel := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(cancel)
	b := &browser{t: t}
	b.ctx, cancel = chromedp.NewContext(allocator)
	t.Cleanup(cancel)
	b.console = chromedp.Console(b.ctx)
	return b
}

// do runs an action that must succeed.
func do[T any](b *browser, action chromedp.Action[T]) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, waitTimeout)
	defer cancel()
	value, err := chromedp.Run(ctx, action)
	require.NoError(b.t, err)
	return value
}

// call wraps a DevTools command as an action.
func call[P, R any](command cdp.Command[P, R], params P) chromedp.Action[R] {
	return func(ctx context.Context, t *chromedp.Target) (R, error) { return cdp.Call(ctx, t, command, params) }
}

// find waits for an element as a screen reader knows it.
func (b *browser) find(role, name string) cdp.BackendNodeID {
	b.t.Helper()
	for began := time.Now(); time.Since(began) < waitTimeout; time.Sleep(20 * time.Millisecond) {
		root := do(b, call(dom.GetDocument, dom.GetDocumentParams{})).Root
		for _, node := range do(b, call(accessibility.QueryAXTree, accessibility.QueryAXTreeParams{BackendNodeID: root.BackendNodeID, Role: role})).Nodes {
			if node.Name != nil && !node.Ignored && strings.Contains(string(node.Name.Value), name) {
				return node.BackendDOMNodeID
			}
		}
	}
	require.Fail(b.t, "nothing like this is on the page", "%s %q in:\n%s", role, name, b.text())
	return 0
}

// click clicks such an element.
func (b *browser) click(role, name string) {
	b.t.Helper()
	b.on(role, name, "this.click()")
}

// on runs a line of JavaScript on such an element.
func (b *browser) on(role, name, line string) {
	b.t.Helper()
	element := do(b, call(dom.ResolveNode, dom.ResolveNodeParams{BackendNodeID: b.find(role, name)})).Object
	do(b, call(runtime.CallFunctionOn, runtime.CallFunctionOnParams{FunctionDeclaration: "function() { " + line + " }", ObjectID: element.ObjectID}))
}

// text is all that can be read.
func (b *browser) text() string {
	b.t.Helper()
	return do(b, chromedp.Evaluate[string]("document.body.innerText"))
}

// reads waits until a text is there, and returns how long it took.
func (b *browser) reads(want string) time.Duration {
	b.t.Helper()
	began := time.Now()
	for !strings.Contains(b.text(), want) {
		require.Less(b.t, time.Since(began), waitTimeout, "no %q in:\n%s", want, b.text())
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(began)
}

// startDemo runs the demo and returns its directory.
func startDemo(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "demo")
	cmd := exec.Command(os.Getenv("ISTHMUS_BIN"), "demo", "--dir", dir, "--shift", fmt.Sprint(shift))
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	cmd.Stderr = os.Stderr
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "Ready") {
			go func() {
				for lines.Scan() {
				}
			}()
			return dir
		}
	}
	require.Fail(t, "the demo ended")
	return ""
}

func TestPage(t *testing.T) {
	if os.Getenv("ISTHMUS_BIN") == "" {
		t.Skip("ISTHMUS_BIN names no isthmus binary: `make e2e` builds it and sets the variable")
	}
	dir := startDemo(t)
	t.Run("Story", testStory)
	t.Run("Watcher", func(t *testing.T) { testWatcher(t, dir) }) // shows the story's connections
}

// testStory takes down a cluster and then a gateway on the demo's page, and checks that traffic fails over.
func testStory(t *testing.T) {
	b := openBrowser(t)
	do(b, chromedp.Navigate(fmt.Sprintf("http://127.0.0.1:%d", 8084+shift)))
	calls := func(cluster string) int {
		return do(b, chromedp.Evaluate[int](fmt.Sprintf("Number(document.getElementById(%q).textContent)", cluster)))
	}
	await := func(what string, is func() bool) {
		t.Helper()
		began := time.Now()
		require.Eventually(t, is, waitTimeout, 50*time.Millisecond, what)
		t.Logf("%s after %.1f s", what, time.Since(began).Seconds())
	}
	await("east and central serve", func() bool { return calls("east") > 0 && calls("central") > 0 })
	await("the calls are encrypted", func() bool { return calls("encrypted-east") > 0 && calls("encrypted-central") > 0 })
	off := func(what string) {
		do(b, chromedp.Click(chromedp.CSS(fmt.Sprintf("input[data-cluster=east][data-what=%s]", what))))
	}
	off("cluster")
	await("the last 100 calls went to central, as east is off", func() bool { return calls("central") == 100 })
	off("cluster")
	await("east is back", func() bool { return calls("east") > 0 })
	do(b, chromedp.Evaluate[any](`document.getElementById("name").value = "payment-service"`))
	off("gateway")
	await("the last 100 calls went to central, as east's gateway is off", func() bool { return calls("central") == 100 })
	off("gateway")
	await("east is back", func() bool { return calls("east") > 0 })
	do(b, chromedp.Evaluate[any](`document.getElementById("from").value = "east"; document.getElementById("name").value = "ledger"`))
	await("clients in east have a ledger of their own", func() bool { return calls("east") == 100 })
	b.accessible("story")
}

func testWatcher(t *testing.T, dir string) {
	b := openBrowser(t)
	watcher := fmt.Sprintf("127.0.0.1:%d", 8081+shift)
	began := time.Now()
	do(b, chromedp.Navigate("http://"+watcher))
	b.reads("4 clusters, all reachable")
	t.Logf("first view after %v", time.Since(began))
	b.find("switch", "central")
	b.find("heading", "Services")
	b.click("button", service)
	b.reads("75 % to east")
	b.find("region", "Tunnel connections")
	b.find("button", "ledger.production")
	for _, dark := range []string{"light", "dark"} {
		do(b, call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: dark}}}))
		b.accessible(dark)
		b.screenshot(dark)
	}

	manifest := filepath.Join(dir, "east", "payment-service.yaml")
	text, err := os.ReadFile(manifest)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(manifest, []byte(strings.ReplaceAll(string(text), "ready: true", "ready: false")), 0o600))
	t.Logf("a changed manifest is visible after %v", b.reads("100 % to central"))
	require.NoError(t, os.WriteFile(manifest, text, 0o600))
	b.reads("75 % to east")

	b.on("combobox", "Clients in", "this.focus()")
	do(b, chromedp.KeyEvent("eu-west1\r"))
	b.reads("75 % to east") // from there, both are as far
	b.click("switch", "east")
	b.reads("100 % to central")
	out, err := exec.Command(os.Getenv("ISTHMUS_BIN"), "explain", service, "--without", "east", "--addr", watcher, "-o", "json").Output()
	require.NoError(t, err)
	var explained struct {
		Candidates []struct {
			Cluster, State, Rule string
			Share                float64
		}
	}
	require.NoError(t, json.Unmarshal(out, &explained))
	require.Len(t, explained.Candidates, 2)
	for _, c := range explained.Candidates {
		share := "none"
		if c.State == "in" {
			share = fmt.Sprintf("%.0f %%", c.Share*100)
		}
		require.Contains(t, b.text(), share+" to "+c.Cluster)
		require.Contains(t, strings.ToLower(b.text()), c.Rule)
	}

	do(b, chromedp.EmulateViewport(360, 740, chromedp.EmulateMobile))
	require.False(t, do(b, chromedp.Evaluate[bool]("document.documentElement.scrollWidth > innerWidth")), "a phone has to scroll sideways")

	contacted := do(b, chromedp.Evaluate[[]string](`[...new Set(performance.getEntriesByType("resource").map((e) => new URL(e.name).host))]`))
	require.Equal(t, []string{watcher}, contacted, "hosts that were contacted")
	do(b, chromedp.Evaluate[any]("console.log('the end')"))
	for message, err := range b.console {
		require.NoError(t, err)
		if message.Text == "the end" {
			break
		}
		require.Fail(t, "the browser complains", "%v", message)
	}
}

// accessible runs axe, an accessibility checker.
func (b *browser) accessible(mode string) {
	b.t.Helper()
	axe, err := os.ReadFile(os.Getenv("ISTHMUS_AXE"))
	if err != nil {
		b.t.Log("not checked with axe: make tools fetches it")
		return
	}
	type violation struct {
		ID, Impact, Help string
		Nodes            []struct{ HTML, FailureSummary string }
	}
	violations := do(b, chromedp.Evaluate[[]violation](string(axe)+";axe.run().then(r => r.violations)", chromedp.EvalAwaitPromise))
	require.Empty(b.t, violations, mode)
}

// screenshot writes the README's image, if a directory is given.
func (b *browser) screenshot(name string) {
	dir := os.Getenv("ISTHMUS_SCREENSHOTS")
	if dir == "" {
		return
	}
	picture := do(b, chromedp.FullScreenshot(100))
	require.NoError(b.t, os.WriteFile(filepath.Join(dir, name+".png"), picture, 0o644))
}
