package ui

import (
	"fmt"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

// demoNames are the services that west resolves.
var demoNames = []string{
	"apollo-configservice.apollo", "ledger.production", "orders.production", service, "sensors.production", "user-service.production",
}

// watchedDemo is a demo of its own, and a browser with west's page.
type watchedDemo struct {
	*browser
	dir, host string
	shift     int
	process   *os.Process
}

func watchDemo(t *testing.T, shift int) *watchedDemo {
	d := &watchedDemo{dir: t.TempDir(), host: fmt.Sprintf("127.0.0.1:%d", 8084+shift), shift: shift}
	d.process = startDemo(t, d.dir, shift)
	d.browser = openBrowser(t)
	do(d.browser, chromedp.Navigate("http://"+d.host+"/west/ui/"))
	d.reads("4 clusters, all reachable")
	return d
}

// open shows a service without reloading the page.
func (d *watchedDemo) open(name string) {
	d.t.Helper()
	do(d.browser, chromedp.Evaluate[string](fmt.Sprintf(`location.hash = "service=%s"`, name)))
	d.until(fmt.Sprintf(`document.querySelector("h1").innerText.startsWith(%q)`, name))
}

// edit replaces a text in a manifest.
func (d *watchedDemo) edit(file, from, to string) {
	d.t.Helper()
	text, err := os.ReadFile(filepath.Join(d.dir, file))
	require.NoError(d.t, err)
	require.Contains(d.t, string(text), from)
	require.NoError(d.t, os.WriteFile(filepath.Join(d.dir, file), []byte(strings.ReplaceAll(string(text), from, to)), 0o600))
}

var ipv4 = regexp.MustCompile(`\b\d+\.\d+\.\d+\.\d+\b`)

const (
	queries = 200
	// tolerance is five standard deviations of a share of 50 % in that many answers.
	tolerance = 0.18
)

// dig returns the part of the answers that has each address.
func (d *watchedDemo) dig(server, name string) map[string]float64 {
	d.t.Helper()
	cmd := exec.Command("dig", "@"+server, "-p", strconv.Itoa(1053+d.shift), "+short", "-f", "-")
	cmd.Stdin = strings.NewReader(strings.Repeat(name+"\n", queries))
	out, err := cmd.Output()
	require.NoError(d.t, err, "%s", out)

	shares := map[string]float64{}
	for _, address := range ipv4.FindAllString(string(out), -1) {
		shares[address] += 1.0 / queries
	}
	return shares
}

// claims are what the page of a service says, as a user reads it.
type claims struct {
	Rows     []string // of Shares
	Direct   []string // of "Addresses that clients get"
	Unserved string
}

const readClaims = `(() => {
  const texts = (selector) => [...document.querySelectorAll(selector)].map((e) => e.innerText);
  return { Rows: texts(".shares li"), Direct: texts("[aria-labelledby=addresses] li"), Unserved: texts(".unserved").join() };
})()`

var shareRow = regexp.MustCompile(`^(\d+) % to (\S+)`)

// shares returns the part of the answers that should have each address. The page has none for a last resort, so that is NaN.
func (c claims) shares() map[string]float64 {
	shares := map[string]float64{}
	for _, address := range ipv4.FindAllString(c.Unserved, -1) {
		shares[address] = math.NaN()
	}

	for _, row := range c.Rows {
		match := shareRow.FindStringSubmatch(row)
		if match == nil || match[1] == "0" {
			continue
		}

		percent, _ := strconv.ParseFloat(match[1], 64)
		addresses := row // has the virtual IP
		if i := slices.IndexFunc(c.Direct, func(text string) bool { return strings.HasPrefix(text, match[2]+":") }); i >= 0 {
			addresses = c.Direct[i]
		}
		for _, address := range ipv4.FindAllString(addresses, -1) {
			shares[address] += percent / 100
		}
	}
	return shares
}

// requireAgreement waits until the open page has the addresses and shares that dig gets. The agent and the page learn of a change
// at different times.
func (d *watchedDemo) requireAgreement(name string) claims {
	d.t.Helper()
	isNear := func(claimed, got float64) bool { return math.IsNaN(claimed) || math.Abs(claimed-got) < tolerance }
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		d.until(`document.querySelector(".shares li") !== null`)
		page, answers := do(d.browser, chromedp.Evaluate[claims](readClaims)), d.dig("127.0.0.1", name+".global")
		if maps.EqualFunc(page.shares(), answers, isNear) {
			return page
		}
		require.Less(d.t, time.Since(began), 20*time.Second, "dig gets %v for %s, but the page says:\n%s", answers, name, d.text())
	}
}

// requireHostAgrees waits until west's name server answers with the ingress of the cluster that the overview names.
func (d *watchedDemo) requireHostAgrees() {
	d.t.Helper()
	do(d.browser, chromedp.Evaluate[string](`location.hash = ""`))
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		d.reads("% of visitors")
		claimed := map[string]bool{}
		for cluster, network := range map[string]int{"central": 2, "east": 3} {
			if strings.Contains(d.text(), cluster+": 100 % of visitors") {
				claimed[fmt.Sprintf("127.%d.0.80", network+d.shift)] = true
			}
		}

		answers := d.dig(fmt.Sprintf("127.%d.0.53", 1+d.shift), "shop.apps.example.com")
		if len(answers) > 0 && maps.EqualFunc(claimed, answers, func(bool, float64) bool { return true }) {
			return
		}
		require.Less(d.t, time.Since(began), 20*time.Second, "dig gets %v, but the page says:\n%s", answers, d.text())
	}
}

// requireAllAgree compares each name with dig, and returns the services that the page calls unserved.
func (d *watchedDemo) requireAllAgree() (unserved []string) {
	d.t.Helper()
	for _, name := range demoNames {
		d.open(name)
		if d.requireAgreement(name).Unserved != "" {
			unserved = append(unserved, name)
		}
	}
	d.requireHostAgrees()
	return unserved
}

// TestPageAgreesWithDig has the faults that change answers most. TestEachSwitchAgreesWithDig has the others.
func TestPageAgreesWithDig(t *testing.T) {
	t.Parallel()
	d := watchDemo(t, 50)
	require.Empty(t, d.requireAllAgree())

	d.open(service)
	d.edit("east/payment-service.yaml", "ready: true", "ready: false")
	d.edit("central/payment-service.yaml", "ready: true", "ready: false")
	d.reads("Last resort: east")
	d.reads("Last resort: central")
	require.Len(t, d.requireAgreement(service).shares(), 2, "both gateways")
	d.until(`/no cluster can serve/.test(document.querySelector(".first")?.innerText)`) // more than the cluster's name
	require.Equal(t, 1, strings.Count(strings.ToLower(d.textOf(".outage")), "no cluster can serve"))
	d.inspect("last-resort")

	setSwitch(t, d.host, "cluster=east&what=cluster&on=false")
	d.open("apollo-configservice.apollo")
	d.reads("Last resort: east")
	require.NotContains(t, d.text(), "100 %")
	require.Equal(t, []string{"apollo-configservice.apollo", service}, d.requireAllAgree())
}

// TestEachSwitchAgreesWithDig leaves the cluster west to TestOutdatedPage.
func TestEachSwitchAgreesWithDig(t *testing.T) {
	if os.Getenv("ISTHMUS_FULL_SIZE") == "" {
		t.Skip("takes minutes: set ISTHMUS_FULL_SIZE, as make prerelease does")
	}
	t.Parallel()

	// The page of a service shows when a switch has had its effect. No answer depends on the others.
	type effect struct{ name, pattern string }
	effects := map[string]effect{
		"cluster=central&what=cluster":        {service, " 0 % unreachable"},
		"cluster=east&what=cluster":           {service, " 0 % unreachable"},
		"cluster=edge&what=cluster":           {"sensors.production", "unreachable.*last resort"},
		"cluster=central&what=gateway":        {service, " 0 % degraded"},
		"cluster=east&what=gateway":           {service, " 0 % degraded"},
		"cluster=central&what=503":            {"ledger.production", "ejected"},
		"cluster=east&what=503":               {"ledger.production", "ejected"},
		"cluster=central&what=503&percent=30": {"ledger.production", `fails \d+ %`},
		"cluster=east&what=503&percent=30":    {"ledger.production", `fails \d+ %`},
	}
	for _, what := range []string{"cluster", "gateway", "503", "503&percent=30"} {
		for _, cluster := range []string{"west", "central", "east", "edge"} {
			form := "cluster=" + cluster + "&what=" + what
			if form == "cluster=west&what=cluster" || form == "cluster=edge&what=gateway" { // edge has none
				continue
			}

			t.Run(form, func(t *testing.T) {
				d := watchDemo(t, 70)
				setSwitch(t, d.host, fmt.Sprint(form, "&on=", strings.HasPrefix(what, "503")))
				if e, ok := effects[form]; ok {
					d.open(e.name)
					d.row(cluster, e.pattern)
				}
				d.requireAllAgree()
			})
		}
	}
}

// requireOutdated checks that the page says its age within 10 s of a fault, and then stands still.
func (d *watchedDemo) requireOutdated(fault func()) {
	d.t.Helper()
	fault()
	require.Less(d.t, d.reads("Not live: this data is"), 10*time.Second)
	require.NotContains(d.t, d.text(), "all reachable")
	d.until(`document.getAnimations().length === 0`)

	content, age := d.textOf(".layout"), d.textOf(".not-live")
	d.until(fmt.Sprintf(`document.querySelector(".not-live").innerText !== %q`, age))
	require.Equal(d.t, content, d.textOf(".layout"))

	d.appear(appearance{390, 844, "dark"})
	do(d.browser, chromedp.Evaluate[any]("scrollTo(0, 600)"))
	require.True(d.t, d.isInSight(".not-live"))
	do(d.browser, chromedp.Evaluate[any]("scrollTo(0, 0)"))
	d.appear(appearances[0])
}

func TestOutdatedPage(t *testing.T) {
	t.Parallel()
	d := watchDemo(t, 60)
	switchWest := func(isOn bool) { setSwitch(t, d.host, fmt.Sprint("cluster=west&what=cluster&on=", isOn)) }
	awaitLive := func() { d.until(`document.querySelector(".not-live") === null`) }

	// A frozen watcher accepts connections, and never responds. In the demo, DNS freezes with it.
	d.reads("west/ads/tracker")
	d.until(`document.getAnimations().length > 0`)
	t.Cleanup(func() { _ = d.process.Signal(syscall.SIGCONT) })
	d.requireOutdated(func() { require.NoError(t, d.process.Signal(syscall.SIGSTOP)) })
	d.reads("no response from the watcher")
	d.reads("west/ads/tracker")
	d.inspect("frozen")

	d.open("apollo-configservice.apollo")
	require.NotContains(t, d.text(), "west/ads/tracker", "a client of the ledger")
	require.NotContains(t, d.text(), "Tunnel connections")
	d.reads("No data for this view")
	require.NoError(t, d.process.Signal(syscall.SIGCONT))
	awaitLive()

	// While the watcher is stopped, its agent answers from the last table, which is what the page keeps.
	d.open(service)
	d.reads("80 % to east")
	d.reads("4 clusters, all reachable")
	d.requireOutdated(func() { switchWest(false) })
	d.requireAgreement(service)
	d.screenshot("stopped", chromedp.FullScreenshot(100))

	for _, name := range slices.DeleteFunc(slices.Clone(demoNames), func(name string) bool { return name == service }) {
		d.open(name)
		require.Equal(t, name+".global\nBack to the overview\nNo data for this view.", strings.ReplaceAll(d.textOf("main"), "\n\n", "\n"))
	}
	d.on("searchbox", "Find a service", "this.focus()")
	do(d.browser, chromedp.KeyEvent("pay"))
	d.until(`document.querySelector(".services li") === null`)

	switchWest(true)
	awaitLive()
	d.until(`document.querySelectorAll(".services li").length === 1`)
}

// TestManyServices adds services to east until the list has three pages. The last one has no endpoint.
func TestManyServices(t *testing.T) {
	t.Parallel()
	d := watchDemo(t, 80)
	ledger, err := os.ReadFile(filepath.Join(d.dir, "east", "ledger.yaml"))
	require.NoError(t, err)
	var manifest strings.Builder
	for i := range 20 {
		manifest.WriteString(strings.ReplaceAll(string(ledger), "ledger", fmt.Sprintf("web-%02d", i)) + "---\n")
	}
	withoutEndpoints, _, _ := strings.Cut(string(ledger), "---")
	manifest.WriteString(strings.ReplaceAll(withoutEndpoints, "ledger", "zero"))
	require.NoError(t, os.WriteFile(filepath.Join(d.dir, "east", "many.yaml"), []byte(manifest.String()), 0o600))

	d.reads("web-03")
	d.click("button", "Next")
	d.reads("web-13")
	d.click("button", "Next")
	d.reads("web-19")
	do(d.browser, chromedp.Reload())
	d.reads("web-19")
	d.click("button", "Previous")
	d.reads("web-13")

	d.tile("Names that a cluster serves", 26)
	d.tile("Names that no cluster serves", 1)
	require.False(t, do(d.browser, chromedp.Evaluate[bool](`document.querySelector(".verdict .badge").matches(".good")`)))
	d.click("link", "List the unserved names")
	d.until(`[...document.querySelectorAll(".services li b")].map((name) => name.innerText).join() === "zero"`)

	d.edit("east/payment-service.yaml", "ready: true}}", "ready: false}")
	d.until(`/In east, .*payment-service.yaml:\d+/.test(document.querySelector(".demo").innerText)`)
	d.screenshot("unserved-and-broken", chromedp.FullScreenshot(100))
	d.edit("east/payment-service.yaml", "ready: false}", "ready: true}}")
	d.until(`!document.querySelector(".demo").innerText.includes("payment-service.yaml")`)
}
