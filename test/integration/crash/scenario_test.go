package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/discovery"
	"github.com/isthmus-dns/isthmus/gossip/replica"
	"github.com/isthmus-dns/isthmus/gossip/trust"
	"github.com/isthmus-dns/isthmus/test/lib/cluster"
	"github.com/isthmus-dns/isthmus/test/lib/history"
	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

// seedEnv repeats a run's random choices. Processes still take their own time.
const seedEnv = "ISTHMUS_SEED"

// scenario is a clusterset under load, with onlookers at all its nodes.
type scenario struct {
	*testing.T
	set     *cluster.Set
	load    *load
	history *history.History
	rand    *rand.Rand
	seed    uint64
	away    func()
	// strangers are lives of processes that all others refused. Their tables are not part of the clusterset.
	strangers map[history.Node]bool
}

// newScenario starts a load on a cluster, and the onlookers. All processes run.
func newScenario(t *testing.T, s *cluster.Set, name string, to source) *scenario {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv(seedEnv); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, seedEnv)
	}
	t.Logf("%s=%d", seedEnv, seed)
	sc := &scenario{T: t, set: s, history: history.New(), rand: rand.New(rand.NewPCG(seed, 0)), seed: seed, strangers: map[history.Node]bool{}}
	t.Cleanup(func() { sc.saveLogs() })
	sc.load = newLoad(t, name, to, sc.history, seed)
	for range few {
		require.NoError(t, sc.load.step())
	}
	for _, c := range s.Clusters {
		eventually(t, "all clusters know the first services", func(try wait.Try) { require.Zero(try, sc.agent(c)) })
	}
	sc.away = observe(t, s, sc.load)
	sc.load.run()
	return sc
}

// between is a random time.
func (sc *scenario) between(least, most time.Duration) time.Duration {
	return least + time.Duration(sc.rand.Int64N(int64(most-least)+1))
}

// agent counts the services that a cluster's agent does not show as they are.
func (sc *scenario) agent(c *cluster.Cluster) (wrong int) {
	truth := sc.history.Truth()
	for s, want := range truth {
		if got, err := queryValue(c, s.Cluster, s.Name); err != nil || got != want {
			wrong++
		}
	}
	return wrong
}

func (sc *scenario) watcher(w *cluster.Watcher) (wrong int) {
	shows, err := services(context.Background(), w, sc.load.cluster)
	if err != nil {
		return 1
	}
	for s, want := range sc.history.Truth() {
		if shows[s.Name] != want {
			wrong++
		}
	}
	return wrong
}

// awaitConverged stops the load and waits until all nodes show the truth. On timeout, the checker reports those that don't.
func (sc *scenario) awaitConverged() {
	sc.Helper()
	sc.load.stop()
	deadline := time.Now().Add(waitTimeout)
	until := func(wrong func() int) {
		for wrong() > 0 && time.Now().Before(deadline) {
			time.Sleep(pause)
		}
	}
	for _, c := range sc.set.Clusters {
		until(func() int { return sc.agent(c) })
		for _, w := range c.Watchers {
			until(func() int { return sc.watcher(w) })
		}
	}
	sc.away()
	for _, c := range sc.set.Clusters {
		for _, name := range sc.load.all() {
			service := history.Service{Cluster: sc.load.cluster, Name: name}
			if value, err := queryValue(c, service.Cluster, name); err == nil {
				sc.history.Final(c.Agent.Name, service, value)
			}
		}
		for _, w := range c.Watchers {
			shows, err := services(sc.Context(), w, sc.load.cluster)
			require.NoError(sc, err, "services of %s", w.Name)
			for _, name := range sc.load.all() {
				sc.history.Final(w.Name, history.Service{Cluster: sc.load.cluster, Name: name}, shows[name])
			}
		}
	}
}

// checkHistory ends the scenario and requires a history without faults.
func (sc *scenario) checkHistory() {
	sc.Helper()
	sc.awaitConverged()
	for _, p := range sc.nodes() {
		commits, err := readLog(p)
		require.NoError(sc, err)
		require.NotEmpty(sc, commits, "%s logs no commits", p.Name)
		sc.history.Commit(slices.DeleteFunc(commits, func(c history.Commit) bool { return sc.strangers[c.Node] })...)
	}
	commits, looks, writes := sc.history.Size()
	sc.Logf("judged: %d commits of %d nodes, %d looks, %d writes", commits, len(sc.nodes()), looks, writes)
	require.Greater(sc, looks, 100, "the onlookers hardly looked")
	faults := sc.history.Check()
	if len(faults) == 0 {
		return
	}
	const shown = 10 // one cause shows on many nodes
	var text strings.Builder
	for _, f := range faults[:min(len(faults), shown)] {
		text.WriteString(f.String() + "\n")
	}
	sc.Fatalf("%d faults, the first of them:\n%s", len(faults), &text)
}

func readLog(p *cluster.Process) ([]history.Commit, error) {
	file, err := os.Open(p.LogFile())
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return history.ReadLog(p.Name, file)
}

func (sc *scenario) nodes() []*cluster.Process {
	var all []*cluster.Process
	for _, c := range sc.set.Clusters {
		for _, w := range c.Watchers {
			all = append(all, w.Process)
		}
		all = append(all, c.Agent)
	}
	return all
}

// saveLogs saves the logs of a failed test before its directory is removed.
func (sc *scenario) saveLogs() {
	if !sc.Failed() {
		return
	}
	dir, err := os.MkdirTemp("", "isthmus-crash-")
	if err != nil {
		sc.Logf("logs not kept: %v", err)
		return
	}
	for _, p := range sc.nodes() {
		text, err := os.ReadFile(p.LogFile())
		if err != nil {
			continue // it was never started
		}
		name := strings.ReplaceAll(p.Name, " ", "-") + ".log"
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			sc.Logf("log not kept: %v", err)
		}
	}
	sc.Logf("%s=%d; all logs are in %s", seedEnv, sc.seed, dir)
}

// onDisk records the snapshot that an agent's next life will find. The agent must not be running.
func (sc *scenario) onDisk(c *cluster.Cluster) map[string]history.Version {
	sc.Helper()
	table := discovery.NewTable()
	id := c.IdentityOf(trust.Agent)
	s, err := replica.NewSubscriber(replica.SubscriberConfig{Watchers: []string{c.Gossip}, Identity: id, Table: table, SnapshotDir: c.Snapshot()})
	require.NoError(sc, err)
	require.NoError(sc, s.Restore())
	versions := map[string]history.Version{}
	for _, k := range table.Clusters() {
		versions[k.Cluster.Name] = history.Version(k.Version)
	}
	sc.history.Disk(history.Disk{Node: history.Node{Name: c.Agent.Name, Life: c.Agent.Lives() + 1}, Versions: versions})
	return versions
}

// logged waits for a new line of a process's log that holds all the given
// texts, beginning at an offset.
func (sc *scenario) logged(p *cluster.Process, from int64, texts ...string) {
	sc.Helper()
	var last string
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		if text, err := tail(p, from); err == nil {
			for line := range strings.Lines(text) {
				if holds(line, texts) {
					return
				}
				last = line
			}
		}
		if time.Now().After(deadline) {
			sc.Fatalf("%s logs no line with %q; the last one is %s", p.Name, texts, last)
		}
	}
}

func holds(line string, texts []string) bool {
	for _, text := range texts {
		if !strings.Contains(line, text) {
			return false
		}
	}
	return true
}

// size is how long a process's log is.
func size(t *testing.T, p *cluster.Process) int64 {
	t.Helper()
	info, err := os.Stat(p.LogFile())
	require.NoError(t, err)
	return info.Size()
}

func tail(p *cluster.Process, from int64) (string, error) {
	file, err := os.Open(p.LogFile())
	if err != nil {
		return "", err
	}
	defer file.Close()
	text := make([]byte, 1<<20)
	n, err := file.ReadAt(text, from)
	if n == 0 {
		return "", fmt.Errorf("log of %s: %w", p.Name, err)
	}
	return string(text[:n]), nil
}
