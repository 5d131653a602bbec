// Package uniq compares answers that `uniq -c` has counted with the counts that the manual shows.
package uniq

import (
	"math"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/wait"
)

var countedLine = regexp.MustCompile(`(?m)^ *(\d+) (.*)$`)

// Counts reads the output of `uniq -c`.
func Counts(out string) map[string]int {
	counts := map[string]int{}
	for _, line := range countedLine.FindAllStringSubmatch(out, -1) {
		counts[line[2]], _ = strconv.Atoi(line[1])
	}
	return counts
}

// Await waits until count prints the lines that are shown, and then compares their counts once. Answers are drawn at random, so a count
// may be off by five standard deviations.
func Await(t *testing.T, shown string, count func() string) {
	t.Helper()
	want := Counts(shown)
	total := 0.0
	for _, n := range want {
		total += float64(n)
	}

	wait.For(t, func(try wait.Try) {
		got := Counts(count())
		require.Len(try, got, len(want))
		for line := range want {
			require.Contains(try, got, line)
		}
	})

	got := Counts(count())
	for line, n := range want {
		deviation := math.Sqrt(float64(n) * (1 - float64(n)/total))
		require.InDelta(t, n, got[line], 5*deviation, "%s in %v", line, got)
	}
}
