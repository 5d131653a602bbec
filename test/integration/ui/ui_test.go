package ui

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

const (
	shift   = 40 // avoids the ports of a running demo
	service = "payment-service.production"
)

var demoHost, watcherHost = fmt.Sprintf("127.0.0.1:%d", 8084+shift), fmt.Sprintf("127.0.0.1:%d", 8081+shift)

// isthmus returns a command of the binary under test.
func isthmus(t *testing.T, dir string, args ...string) *exec.Cmd {
	t.Helper()
	if os.Getenv("ISTHMUS_BIN") == "" {
		t.Fatal("ISTHMUS_BIN names no isthmus binary: `make page` builds it and sets the variable")
	}
	cmd := exec.Command(os.Getenv("ISTHMUS_BIN"), args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	return cmd
}

// start runs a server until the test ends.
func start(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
}

// startDemo runs the demo in a directory, and waits until it is ready.
func startDemo(t *testing.T, dir string, shift int) *os.Process {
	t.Helper()
	cmd := isthmus(t, dir, "demo", "--dir", dir, "--shift", fmt.Sprint(shift))
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	start(t, cmd)

	for lines := bufio.NewScanner(out); lines.Scan(); {
		require.NotContains(t, lines.Text(), "Not all")
		if strings.HasPrefix(lines.Text(), "Ready") {
			go func() {
				for lines.Scan() {
				}
			}()
			return cmd.Process
		}
	}
	require.Fail(t, "the demo ended")
	return nil
}

func TestPage(t *testing.T) {
	dir := t.TempDir()
	startDemo(t, dir, shift)
	t.Run("Overview", testOverview)
	t.Run("Demo", testDemo)
	t.Run("Watcher", func(t *testing.T) { testWatcher(t, dir) })
	t.Run("Search", testSearch)
	t.Run("Links", testLinks)
	t.Run("Outage", testOutage)
	t.Run("Sizes", testSizes)
	t.Run("Switches", testSwitches)
	t.Run("Shift", testShift) // last, because its errors are remembered for a while
}

// row waits until a cluster's node and edge on the map match a regular expression, and returns how long that took.
func (b *browser) row(cluster, pattern string) time.Duration {
	b.t.Helper()
	began := time.Now()
	text := fmt.Sprintf(`document.querySelector("[data-cluster=%s]")?.parentNode.innerText.replace(/\s+/g, " ") ?? ""`, cluster)
	for !do(b, chromedp.Evaluate[bool](fmt.Sprintf("new RegExp(%q).test(%s)", pattern, text))) {
		require.Less(b.t, time.Since(began), waitTimeout, "%s does not match %s in:\n%s", cluster, pattern, b.text())
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(began)
}

// testDemo takes down a cluster and then a gateway, and follows the traffic on the map.
func testDemo(t *testing.T) {
	const traffic = `encrypted(, some plaintext)? · [\d.]+ ms → [\d.]+ conn.s · [\d.]+ k?B.s`
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+demoHost))
	b.row("east", traffic)
	b.row("central", traffic)
	b.row("east", "encrypted, some plaintext")
	b.row("edge", "attached here|via east")
	b.reads("shop.apps.example.com")
	b.reads("east: 100 % of visitors")
	b.inspect("demo-overview")
	b.click("link", "ledger")
	b.find("heading", "ledger.production.global")
	b.reads("west/ads/tracker\ndenied")
	b.reads("No rule matches west/ads/tracker")
	b.find("button", "Copy the curl command")
	out, err := exec.Command("sh", "-c", do(b, chromedp.Evaluate[string](`document.querySelectorAll(".command code")[1].innerText`))).Output()
	require.NoError(t, err)
	require.Regexp(t, `^(east|central)\n$`, string(out))
	b.reads("Allowed\nwest/shop/api")
	b.reads("Tunnel connections")
	b.reads("virtual IP 127.")
	b.until(`[...document.querySelectorAll(".shares li")].every((row) => row.innerText.match(/virtual IP/gi).length === 1)`)
	b.inspect("demo-service")

	b.click("switch", "503 east")
	b.row("east", "ejected")
	b.row("central", `[\d.]+.req.s.*100 %`)
	b.reads("east failing")
	b.inspect("demo-503")
	b.click("switch", "503 east")

	b.click("switch", "cluster east")
	took := b.row("east", "unreachable")
	t.Logf("the map shows that east is off after %.1f s", took.Seconds())
	if os.Getenv("ISTHMUS_SOAK") != "" { // needs a quiet machine
		require.Less(t, took, 2*time.Second)
	}
	b.row("central", traffic+".*100 %")
	b.inspect("demo-failure")
	b.click("switch", "cluster east")
	b.row("east", traffic+".*50 %")

	b.click("link", "payment-service")
	b.row("east", "plaintext.*traffic is not visible here.*80 %")
	b.click("switch", "gateway east")
	b.row("east", " 0 % degraded")
	b.click("switch", "gateway east")
	b.row("east", "80 %")
	b.requireQuiet(demoHost)

	do(b, chromedp.Navigate("http://"+demoHost+"/central/ui/"))
	b.row("edge", "encrypted, via (west|east).*conn.s")
	do(b, chromedp.Navigate("http://"+demoHost+"/east/ui/"))
	b.row("west", `← [\d.]+ conn.s`)
	b.click("switch", "cluster east")
	b.reads("east is switched off")
	b.click("switch", "cluster east")
	b.reads("4 clusters, all reachable")
}

// testWatcher uses a watcher's own page, by keyboard where that matters.
func testWatcher(t *testing.T, dir string) {
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+watcherHost+"/ui/#service="+service))
	b.reads("4 clusters, all reachable")
	b.reads("80 % to east")
	b.reads("curl http://payment-service.production.global:8080")
	require.NotContains(t, b.text(), "Demo")

	// Its traffic goes to gateways, which the tunnel cannot count.
	b.reads("Addresses that clients get")
	b.reads("east: 127.")
	require.NotContains(t, b.text(), "Tunnel connections")

	b.appear(appearance{390, 844, "light"})
	b.reads("Scroll the list to see")
	b.appear(appearances[0])
	require.NotContains(t, b.text(), "Scroll the list to see")

	manifest := filepath.Join(dir, "east", "payment-service.yaml")
	text, err := os.ReadFile(manifest)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(manifest, []byte(strings.ReplaceAll(string(text), "ready: true", "ready: false")), 0o600))
	t.Logf("a changed manifest is visible after %v", b.reads("100 % to central"))
	require.NoError(t, os.WriteFile(manifest, text, 0o600))
	b.reads("80 % to east")

	b.on("switch", "what if it fails: east", "this.focus()")
	do(b, chromedp.KeyEvent(" "))
	b.row("east", "0 % simulated failure")
	b.row("central", "100 %")
	out, err := exec.Command(os.Getenv("ISTHMUS_BIN"), "explain", service, "--without", "east", "--addr", watcherHost, "-o", "json").Output()
	require.NoError(t, err)
	var explained struct {
		Candidates []struct{ Cluster, Rule string }
	}
	require.NoError(t, json.Unmarshal(out, &explained))
	b.row(explained.Candidates[0].Cluster, "100 % "+regexp.QuoteMeta(explained.Candidates[0].Rule))
	b.inspect("what-if")

	b.on("combobox", "Clients in", "this.focus()")
	do(b, chromedp.KeyEvent("eu-west1\r"))
	b.row("central", "^plaintext.*exports it")
	b.reads("No cluster is named eu-west1")
	b.click("switch", "what if it fails: central")
	b.reads("No cluster would be left")
	address := do(b, chromedp.Evaluate[string]("location.href"))
	require.Contains(t, address, "#service="+service+"&without=east&without=central&from=eu-west1")
	b.requireQuiet(watcherHost)

	b = openBrowser(t)
	do(b, chromedp.Navigate(address))
	b.reads("No cluster would be left")
	b.on("link", "Back to the overview", "this.focus()")
	do(b, chromedp.KeyEvent("\r"))
	b.find("heading", "Overview")
	b.on("link", "edge private", "this.focus()")
	do(b, chromedp.KeyEvent("\r"))
	b.find("heading", "edge")
	b.inspect("cluster")
}

func testSearch(t *testing.T) {
	b := openBrowser(t)
	for _, text := range []string{"ledger.production.global", "LEDGER", "production/ledger", "central", "sensors"} {
		do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#q="))
		b.find("heading", "Overview")
		b.on("searchbox", "Find a service", "this.focus()")
		do(b, chromedp.KeyEvent(text+"\r"))
		b.find("heading", map[bool]string{false: "ledger", true: "sensors"}[text == "sensors"]+".production.global")
	}
	do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#service=ledger.production&from=eats"))
	b.reads(`did you mean "east"?`)
	do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#cluster=east"))
	b.reads("west/shop/api")
}

// testLinks opens links as users write and share them.
func testLinks(t *testing.T) {
	b := openBrowser(t)
	open := func(view string) {
		do(b, chromedp.Evaluate[string](fmt.Sprintf("location.hash = %q", view)))
	}
	b.appear(appearance{390, 844, "light"})
	do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#service="+service))
	b.reads("80 % to east")
	b.reads("Demo: break something")
	require.True(t, b.isInSight("h1"))
	b.appear(appearances[0])

	for _, name := range []string{
		service + ".global", "Payment-Service.PRODUCTION", "production/payment-service", "payment-service", "payment-service.global",
		"http://" + service + ".svc.cluster.local:8080/pay",
	} {
		open("")
		b.find("heading", "Overview")
		open("service=" + name)
		b.reads("80 % to east")
		require.Equal(t, service+".global", b.textOf("h1"), name)
	}

	open("service=paymnet-service.production")
	b.reads(`no cluster exports it, did you mean "payment-service.production"?`)
	require.NotContains(t, b.text(), "Shares")
	open("service=" + hostile)
	b.reads(hostile + "\nBack to the overview\nUnknown service")
	open("service=pay")
	b.until(`document.querySelector("main li a")?.innerText === "` + service + `"`)

	open("q=pay")
	b.reads("shop.apps.example.com") // the search for services leaves the hosts alone
	b.on("searchbox", "Find a host", "this.focus()")
	do(b, chromedp.KeyEvent("pay"))
	b.reads("No host matches the search")
}

// testOutage switches off both clusters that export ledger.
func testOutage(t *testing.T) {
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#service=ledger.production"))
	b.reads("4 clusters, all reachable")
	b.click("switch", "cluster east")
	b.click("switch", "cluster central")
	b.reads("No cluster can serve apollo-configservice.apollo, ledger.production, payment-service.production")
	b.reads("plus uncounted refusals")
	b.reads("has been unreachable")
	b.reads("2 problems")
	b.inspect("outage")
	do(b, chromedp.Evaluate[bool](`document.querySelector("summary").focus(), true`))
	do(b, chromedp.KeyEvent("\r"))
	b.reads("so no cluster can serve")
	do(b, chromedp.KeyEvent("\x1b"))
	require.False(t, do(b, chromedp.Evaluate[bool](`document.querySelector("details").open`)))
	b.click("switch", "cluster east")
	b.click("switch", "cluster central")
	b.reads("4 clusters, all reachable")
	b.until(`!document.body.innerText.includes("No cluster can serve")`) // the service's panel has a request of its own
}

// setSwitch does what the README does with curl.
func setSwitch(t *testing.T, host, form string) {
	t.Helper()
	response, err := http.Post("http://"+host+"/switch", "application/x-www-form-urlencoded", strings.NewReader(form))
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, http.StatusOK, response.StatusCode)
}

// testSwitches changes the switches from outside while the page is open.
func testSwitches(t *testing.T) {
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+demoHost))
	b.reads("its servers stay ready, but reply 503 to all requests")
	awaitSwitch := func(name string, isOn bool) {
		t.Helper()
		b.until(fmt.Sprintf(`document.querySelector("[aria-label='%s']")?.checked === %t`, name, isOn))
	}

	awaitSwitch("gateway central", true)
	setSwitch(t, demoHost, "cluster=central&what=gateway&on=false")
	awaitSwitch("gateway central", false)
	setSwitch(t, demoHost, "cluster=central&what=gateway&on=true")
	awaitSwitch("gateway central", true)

	setSwitch(t, demoHost, "cluster=west&what=503&percent=65")
	awaitSwitch("some errors west", true)
	b.until(`document.querySelector(".demo table").innerText.includes("65\u00a0%")`)
	b.inspect("demo-switches")
	setSwitch(t, demoHost, "cluster=west&what=503&on=false")
	awaitSwitch("some errors west", false)
}

// testShift has east fail a part of the requests.
func testShift(t *testing.T) {
	b := openBrowser(t)
	do(b, chromedp.Navigate("http://"+demoHost+"/west/ui/#service=ledger.production"))
	b.click("switch", "some errors east")
	b.row("east", `fails \d+ %`)
	b.row("east", "shifted")
	b.reads("Planned 50 %, measured")
	b.inspect("demo-shift")
}

// TestScreenshot writes the README's picture.
func TestScreenshot(t *testing.T) {
	file := os.Getenv("ISTHMUS_PICTURE")
	if file == "" {
		t.Skip("ISTHMUS_PICTURE names no file: make screenshot")
	}
	startDemo(t, t.TempDir(), 0) // the picture shows the ports
	b := openBrowser(t)
	b.appear(appearance{1366, 830, "light"})
	do(b, chromedp.Navigate("http://127.0.0.1:8084"))
	time.Sleep(65 * time.Second) // fills the charts
	b.tile("Names that a cluster serves", 6)
	b.reads("west/ads/tracker")
	require.NoError(t, os.WriteFile(file, do(b, chromedp.FullScreenshot(100)), 0o644))
}
