// Package ui tests the web UI in a real browser.
package ui

import (
	"context"
	"fmt"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/dom"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const waitTimeout = 2 * time.Minute // a busy machine shows the first view after 15 s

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
		t.Fatal("Chromium is not installed: run `make tools`")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program), chromedp.NoSandbox, chromedp.WindowSize(1366, 768))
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

// textOf is what can be read in an element.
func (b *browser) textOf(selector string) string {
	b.t.Helper()
	return do(b, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q).innerText", selector)))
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

// until waits until a JavaScript expression is true.
func (b *browser) until(expression string) {
	b.t.Helper()
	for began := time.Now(); !do(b, chromedp.Evaluate[bool](expression)); time.Sleep(10 * time.Millisecond) {
		require.Less(b.t, time.Since(began), waitTimeout, "%s is false for:\n%s", expression, b.text())
	}
}

// isInSight reports whether an element can be seen without scrolling.
func (b *browser) isInSight(selector string) bool {
	b.t.Helper()
	return do(b, chromedp.Evaluate[bool](fmt.Sprintf(`(() => {
		const element = document.querySelector(%q), box = element.getBoundingClientRect();
		return element.contains(document.elementFromPoint(box.left + 2, box.top + box.height / 2));
	})()`, selector)))
}

// screenshot saves a picture if ISTHMUS_SCREENSHOTS names a directory.
func (b *browser) screenshot(name string, take chromedp.Action[[]byte]) {
	b.t.Helper()
	if dir := os.Getenv("ISTHMUS_SCREENSHOTS"); dir != "" {
		require.NoError(b.t, os.WriteFile(filepath.Join(dir, name+".png"), do(b, take), 0o644))
	}
}

// accessible runs axe, an accessibility checker.
func (b *browser) accessible(mode string) {
	b.t.Helper()
	axe, err := os.ReadFile(os.Getenv("ISTHMUS_AXE"))
	if err != nil {
		b.t.Log("not checked with axe: make page fetches it")
		return
	}
	type violation struct {
		ID, Impact, Help string
		Nodes            []struct{ HTML, FailureSummary string }
	}
	violations := do(b, chromedp.Evaluate[[]violation](string(axe)+";axe.run().then(r => r.violations)", chromedp.EvalAwaitPromise))
	assert.Empty(b.t, violations, mode)
}

// appearance is a screen and a theme.
type appearance struct {
	width, height int64
	theme         string
}

var appearances = []appearance{{1366, 768, "light"}, {1366, 768, "dark"}, {390, 844, "light"}, {390, 844, "dark"}}

func (b *browser) appear(a appearance) {
	do(b, chromedp.EmulateViewport(a.width, a.height))
	do(b, call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: a.theme}}}))
	do(b, chromedp.Evaluate[any]("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(done))))", chromedp.EvalAwaitPromise))
}

// layoutFaults lists what is wider than the screen or its own box, and the boxes that overlap.
const layoutFaults = `(() => {
  const faults = document.documentElement.scrollWidth > innerWidth ? ["the page scrolls sideways"] : [];
  const boxes = [...document.querySelectorAll(".node, .label, .tile, .name, .more, .command, header > *")];
  for (const e of [...boxes, ...document.querySelectorAll(".card, li")]) {
    if (e.scrollWidth > e.clientWidth + 1 && e.clientWidth > 0 && e.checkVisibility()) faults.push("cut off: " + e.innerText);
  }
  boxes.forEach((a, i) => boxes.slice(i + 1).forEach((b) => {
    const p = a.getBoundingClientRect(), q = b.getBoundingClientRect();
    if (Math.min(p.right, q.right) - Math.max(p.left, q.left) > 1 && Math.min(p.bottom, q.bottom) - Math.max(p.top, q.top) > 1) faults.push("overlap: " + a.innerText + " and " + b.innerText);
  }));
  return faults;
})()`

// inspect checks the layout and the accessibility in all appearances.
func (b *browser) inspect(name string) {
	b.t.Helper()
	for _, a := range appearances {
		b.appear(a)
		name := fmt.Sprintf("%s-%d-%s", name, a.width, a.theme)
		b.screenshot(name, chromedp.FullScreenshot(100))
		assert.Empty(b.t, do(b, chromedp.Evaluate[[]string](layoutFaults)), name)
		b.accessible(name)
	}
	b.appear(appearances[0])
}

// requireQuiet fails if the page has logged anything, or has contacted another host.
func (b *browser) requireQuiet(host string) {
	b.t.Helper()
	contacted := do(b, chromedp.Evaluate[[]string](`[...new Set(performance.getEntriesByType("resource").map((e) => new URL(e.name).host))]`))
	require.Equal(b.t, []string{host}, contacted, "hosts that were contacted")
	do(b, chromedp.Evaluate[any]("console.log('the end')"))
	for message, err := range b.console {
		require.NoError(b.t, err)
		if message.Text == "the end" {
			break
		}
		require.Fail(b.t, "the browser complains", "%v", message)
	}
}
