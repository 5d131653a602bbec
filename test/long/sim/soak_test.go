package sim_test

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/long/sim"
)

var (
	seed     = flag.Uint64("sim.seed", 1, "seed of the network's and the load's random choices")
	clusters = flag.String("sim.clusters", "10,30,100,300,500", "numbers of clusters in the soak")
	losses   = flag.String("sim.loss", "0,1,10,30", "losses in the soak, in percent")
	services = flag.Int("sim.services", 0, "services of a cluster in the soak; 0: 1,000, or fewer where the tables would not fit into memory")
	watchers = flag.Int("sim.watchers", 2, "watchers of a cluster in the soak; its events need two")
	during   = flag.Duration("sim.during", time.Minute, "how long the soak measures each scenario")
	events   = flag.String("sim.events", "10,100", "numbers of clusters for the soak's events; empty: none")
)

// out is where the soak leaves its table and plots.
const out = "../../../build/sim"

// soaking reports whether to run the full matrix, which takes hours on two CPUs and 16 GiB.
func soaking(t *testing.T) {
	if os.Getenv("ISTHMUS_SOAK") == "" {
		t.Skip("ISTHMUS_SOAK is not set")
	}
}

func numbers(t *testing.T, list string) []float64 {
	var out []float64
	for _, s := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) {
		n, err := strconv.ParseFloat(s, 64)
		require.NoError(t, err)
		out = append(out, n)
	}
	return out
}

// soak returns a scenario with 10 changes a minute in each cluster, as of 1,000 services.
func soak(clusters, percent float64, during time.Duration) sim.Scenario {
	n := int(clusters)
	return sim.Scenario{
		Clusters: n, Services: cmp.Or(*services, max(1, min(1000, 500_000/(n*n)))), Load: 10 * n,
		Link: link(percent), Seed: *seed, During: during, Watchers: *watchers,
	}
}

// report writes to a file and to the terminal.
func report(t *testing.T, name string, write func(w io.Writer)) {
	require.NoError(t, os.MkdirAll(out, 0o755))
	f, err := os.Create(filepath.Join(out, name))
	require.NoError(t, err)
	defer f.Close()
	fmt.Fprintf(f, "seed %d\n\n", *seed)
	write(f)
	write(os.Stdout)
}

// TestSoak runs the full matrix. Missed targets fail it at the end, after all results are printed.
func TestSoak(t *testing.T) {
	soaking(t)
	var results []*sim.Result
	var shares []float64
	for _, percent := range numbers(t, *losses) {
		shares = append(shares, percent/100)
	}
	for _, n := range numbers(t, *clusters) {
		synctest.Test(t, func(t *testing.T) {
			require.NoError(t, soak(n, 0, *during).RunLosses(shares, func(r *sim.Result) {
				results = append(results, r)
				sim.WriteTable(os.Stdout, []*sim.Result{r})
				require.NoError(t, sim.WritePlots(out, results))
			}))
		})
	}
	report(t, "table.md", func(w io.Writer) { sim.WriteTable(w, results) })
	for _, r := range results {
		require.Empty(t, r.Missed(), "%d clusters, loss %g", r.Clusters, r.Link.Loss)
	}
}

// TestSoakEvents runs a long partition and the other failure events.
func TestSoakEvents(t *testing.T) {
	soaking(t)
	var rows []*sim.Recovery
	for _, n := range numbers(t, *events) {
		for _, percent := range []float64{0, 10} {
			for _, e := range []sim.Event{sim.Split(10 * time.Minute), sim.FailOver(), sim.Crash()} {
				t.Run(fmt.Sprintf("%s, %g clusters %g %% loss", e.Name, n, percent), func(t *testing.T) {
					r := play(t, soak(n, percent, time.Minute), e)
					rows = append(rows, r)
					sim.WriteRecoveries(os.Stdout, []*sim.Recovery{r})
				})
			}
		}
	}
	report(t, "events.md", func(w io.Writer) { sim.WriteRecoveries(w, rows) })
	for _, r := range rows {
		require.LessOrEqual(t, r.Took, r.Bar, "%s, %d clusters, loss %g", r.Event, r.Clusters, r.Link.Loss)
	}
}
