package process

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// TestReload checks that changes to watcher.yaml show in local and remote answers without a restart, and that an
// invalid file is only logged.
func TestReload(t *testing.T) {
	t.Parallel()
	s := clusters(t, "west", "east")
	west, east := s.Clusters[0], s.Clusters[1]
	const stock = "stock.shop.global."

	s.Step("gateway", func(t *testing.T) {
		begun := time.Now()
		back := east.Rewrite(east.Gateway, "192.0.2.200")
		west.Answers(stock, "A", "192.0.2.200")
		t.Logf("%s from the file to another cluster's answers", time.Since(begun).Round(time.Millisecond))
		back()
		west.Answers(stock, "A", east.Gateway)
	})
	s.Step("invalid file", func(t *testing.T) {
		loop := west.Loop(expected(s)...)
		back := west.Rewrite("gossip:", "routing: {ordr: latency}\ngossip:")
		west.Watcher.Logged("configuration is invalid, keeping the previous one",
			place(t, west.ConfigFile(), "routing:")+` routing: unknown field \"ordr\": did you mean \"order\"?`)
		loop.Goes(2 * len(expected(s)))
		back()
		wait.Within(t, waitTimeout, func(try wait.Try) {
			require.Equal(try, 1.0, west.Metric("isthmus_config_last_reload_successful"))
		})
		loop.Stop()
	})
	s.Step("import", func(t *testing.T) {
		begun := time.Now()
		back := west.Rewrite("gossip:", "import: {clusters: {deny: [east]}}\ngossip:")
		west.Answers(stock, "A", "NXDOMAIN")
		t.Logf("%s from the file to the own agent's answers", time.Since(begun).Round(time.Millisecond))
		back()
		west.Answers(stock, "A", east.Gateway)
	})
	s.Step("restart needed", func(t *testing.T) {
		back := west.Rewrite("state: state", "state: elsewhere\nforget: 48h")
		west.Watcher.Logged("configuration needs a restart", `"forget, state"`)
		west.Reaches(2, "isthmus_config_restart_fields")
		back()
	})
	s.Step("signal", func(t *testing.T) {
		require.NoError(t, syscall.Kill(west.Watcher.PID(), syscall.SIGHUP))
		west.Watcher.Logged("configuration reloaded", `"changed":""`)
		west.Answers(stock, "A", east.Gateway)
	})
}
