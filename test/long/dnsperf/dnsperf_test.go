//go:build linux

package dnsperf

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	rounds   = flag.Int("rounds", 6, "rounds of each comparison; every server has its turn in each")
	turn     = flag.Duration("turn", 5*time.Second, "length of one server's turn, whole seconds")
	profiles = flag.String("profiles", "", "directory for a CPU profile of each server, taken in an extra turn")
)

// warmup is the first round of each server. It keeps lazy initialization and heap growth out of the cost per query.
const warmup = 2 * time.Second

// BenchmarkDNSPerf compares our agent with CoreDNS's hosts plugin. It reports the medians over all rounds of CPU time
// per query and of the ratio. The ratio is computed per round, because noise affects adjacent runs alike.
func BenchmarkDNSPerf(b *testing.B) {
	dnsperf := tool(b, "dnsperf")
	west := startClusterset(b)
	dir := west.Dir
	writeHosts(b, dir)
	input := filepath.Join(dir, "queries")
	writeQueries(b, input, "A")

	for _, stanza := range []struct {
		name  string
		usual bool
		rate  int // queries a second; 0: as many as the server answers
	}{{"plain", false, 0}, {"usual", true, 0}, {"200 a second", false, 200}, {"2000 a second", false, 2000}, {"20000 a second", false, 20_000}} {
		b.Run(stanza.name, func(b *testing.B) {
			servers := []*server{
				coreDNS(b, dir, "hosts", stanzaHosts, stanza.usual, "ISTHMUS_BATCH=off"),
				coreDNS(b, dir, "isthmus", fmt.Sprintf(stanzaIsthmus, west.Gossip), stanza.usual),
			}
			if !stanza.usual { // Knot has no such plugins
				servers = append(servers, startKnot(b, dir)...)
			}
			for _, s := range servers {
				s.await(b)
				load(b, dnsperf, s, input, warmup, stanza.rate)
			}
			var samples [][]sample
			for b.Loop() {
				samples = interleave(b, dnsperf, servers, input, stanza.rate)
			}
			// Knot's are smaller: CoreDNS compresses names only when it has to.
			require.Equal(b, samples[0][0].response, samples[1][0].response, "size of answers")
			show(b, servers, samples)
			takeProfiles(b, dnsperf, stanza.name, servers, input)
		})
	}
}

// interleave runs all rounds and returns the samples of each server. Every
// other round goes backwards, so that a drift of the machine hits all alike.
func interleave(tb testing.TB, dnsperf string, servers []*server, input string, rate int) [][]sample {
	samples := make([][]sample, len(servers))
	for round := range *rounds {
		for n := range servers {
			i := n
			if round%2 == 1 {
				i = len(servers) - 1 - n
			}
			samples[i] = append(samples[i], measure(tb, dnsperf, servers[i], input, *turn, rate))
		}
	}
	return samples
}

// show prints the table and reports the benchmark's metrics. Ratios are to the
// first server, of the same round.
func show(b *testing.B, servers []*server, samples [][]sample) {
	table := tabwriter.NewWriter(b.Output(), 0, 8, 2, ' ', tabwriter.AlignRight)
	first := servers[0].name
	fmt.Fprintf(table, "server\tµs CPU/query\t(min … max)\tqueries/s\t× %s\t(min … max)\tp50 µs\tp99 µs\t\n", first)
	for i, s := range servers {
		cpu := spreadOf(samples[i], func(_ int, s sample) float64 { return s.perQuery() })
		qps := spreadOf(samples[i], func(_ int, s sample) float64 { return s.qps })
		ratio := ratioToFirst(samples, i)
		p50 := spreadOf(samples[i], func(_ int, s sample) float64 { return s.p50 })
		p99 := spreadOf(samples[i], func(_ int, s sample) float64 { return s.p99 })
		fmt.Fprintf(table, "%s\t%.2f\t(%.2f … %.2f)\t%.0f\t%.3f\t(%.3f … %.3f)\t%.0f\t%.0f\t\n",
			s.name, cpu.median, cpu.min, cpu.max, qps.median, ratio.median, ratio.min, ratio.max, p50.median, p99.median)
		b.ReportMetric(cpu.median, s.name+"-µs-cpu/query")
		b.ReportMetric(qps.median, s.name+"-queries/s")
		if i > 0 {
			b.ReportMetric(ratio.median, s.name+"/"+first)
		}
	}
	require.NoError(b, table.Flush())
	b.ReportMetric(0, "ns/op") // a run's length says nothing
}

// ratioToFirst compares the CPU time per query of server i with that of the first server, round by round.
func ratioToFirst(samples [][]sample, i int) spread {
	return spreadOf(samples[i], func(round int, s sample) float64 { return s.perQuery() / samples[0][round].perQuery() })
}

// spread is the median, minimum and maximum of several measurements.
type spread struct{ min, median, max float64 }

func spreadOf(samples []sample, f func(int, sample) float64) spread {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = f(i, s)
	}
	slices.Sort(values)
	middle := len(values) / 2
	median := values[middle]
	if len(values)%2 == 0 {
		median = (values[middle-1] + median) / 2
	}
	return spread{min: values[0], median: median, max: values[len(values)-1]}
}

// takeProfiles profiles each server under load, if -profiles is set.
func takeProfiles(tb testing.TB, dnsperf, stanza string, servers []*server, input string) {
	for _, s := range servers {
		if s.profile == "" {
			continue
		}
		name := filepath.Join(*profiles, stanza+"-"+s.name+".prof")
		done := make(chan error, 1)
		go func() {
			done <- fetch(fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", s.profile, int(turn.Seconds())), name)
		}()
		load(tb, dnsperf, s, input, *turn+time.Second, 0)
		require.NoError(tb, <-done)
	}
}

func fetch(url, name string) error {
	response, err := (&http.Client{Timeout: *turn + 30*time.Second}).Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, response.Status)
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, 64<<20))
	if err != nil {
		return err
	}
	return os.WriteFile(name, data, 0o600)
}

func TestSpread(t *testing.T) {
	samples := []sample{{qps: 4}, {qps: 1}, {qps: 3}, {qps: 10}}
	byQPS := func(_ int, s sample) float64 { return s.qps }
	require.Equal(t, spread{1, 3.5, 10}, spreadOf(samples, byQPS))
	require.Equal(t, spread{1, 3, 4}, spreadOf(samples[:3], byQPS))
}
