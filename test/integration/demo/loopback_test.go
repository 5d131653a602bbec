//go:build linux

package demo

import (
	"fmt"
	"os/exec"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/need"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// newReaderWithAliases leaves the namespace only 127.0.0.1, as on macOS, and runs the command that the demo then prints.
func newReaderWithAliases(t *testing.T) *reader {
	const reset = "ip -4 address flush dev lo; ip address add dev lo "
	r := newReader(t) // ends the test unless it has its own namespace
	r.run(t, reset+"127.0.0.1/32")
	t.Cleanup(func() { require.NoError(t, exec.Command("sh", "-ec", reset+"127.0.0.1/8").Run()) })

	out := r.run(t, "! isthmus demo")
	commands := regexp.MustCompile(`(?m)^ +sudo (.*)$`).FindAllStringSubmatch(out, -1)
	require.Len(t, commands, 1, out)
	r.run(t, commands[0][1])
	return r
}

// TestAliases uses each kind of address that the printed command must add.
func TestAliases(t *testing.T) {
	r := newReaderWithAliases(t)
	stop := r.start(r.next("make demo"))

	curl := func(port int, name string) string {
		return fmt.Sprintf("curl -sS http://$(dig @127.0.0.1 -p %d +short %s.global | head -n 1):8080", port, name)
	}
	for script, want := range map[string]string{
		curl(1053, "payment-service.production"):                    `^(central|east)\n`,
		curl(1053, "apollo-configservice.apollo"):                   `^east\n`,
		curl(1053, "ledger.production"):                             `^(central|east)\n`,
		curl(1053, "ledger.production") + " --interface 127.1.2.61": "west/ads/tracker",
		curl(1054, "sensors.production"):                            `^edge\n`,
		curl(1055, "orders-0.west.orders.production"):               `^west\n`,
		curl(1056, "orders-1.west.orders.production"):               `^west\n`,
		"dig @127.2.0.53 -p 1053 +short shop.apps.example.com":      `^127\.[23]\.0\.80\n`,
	} {
		wait.For(t, func(try wait.Try) { require.Regexp(try, want, r.run(try, script), script) })
	}

	stop()
	require.NotContains(t, r.run(t, "cat isthmus-demo/isthmus.log"), "cannot assign requested address")
}

func TestDemoPageWithAliases(t *testing.T) {
	need.Prerelease(t)
	followPage(t, newReaderWithAliases(t))
}
