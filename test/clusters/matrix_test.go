package clusters

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
)

// outcome is what one kind of client has seen of a fault.
type outcome struct {
	errors int
	// controlErrors are those of the same kind of client at a plain Service.
	controlErrors int
	// share is the part of the requests that the measure counts, and controlShare the same at a plain Service.
	share, controlShare float64
	// took is the time until the client was served as it should be. never reports that it was not, when the fault ended.
	took  time.Duration
	never bool
	text  string
	// example is the first error.
	example string
}

func (o outcome) String() string { return o.text }

// settledFor is how long before the end of a fault the clients must have recovered, so that it is no coincidence.
const settledFor = 3 * time.Second

// measureErrors returns the time until requests succeed again.
func measureErrors(replies []reply, began, ended time.Time) outcome {
	o := measureUntil(replies, began, ended, reply.failed)
	switch {
	case o.never:
		o.text = "never"
	case o.errors == 0:
		o.text = "no errors"
	case o.took == 0:
		o.text = fmt.Sprint(o.errors, " lost")
	default:
		o.text = fmt.Sprintf("%.1f s", o.took.Seconds())
	}
	return o
}

// measureMove returns the time until east serves all requests.
func measureMove(replies []reply, began, ended time.Time) outcome {
	o := measureUntil(replies, began, ended, func(r reply) bool { return r.from != "east" })
	o.text = fmt.Sprintf("moves in %.1f s", o.took.Seconds())
	if o.never {
		o.text = "stays"
	}
	return o
}

// outageReplies is how many bad replies within a second make an outage. Fewer are isolated: each of the two tunnel Pods
// tries an ejected cluster with single requests.
const outageReplies = 3

// maxIsolated is how many bad replies may follow an outage. Ejections double from 10 s, so two tunnels make four trials in half a minute.
const maxIsolated = 6

// measureUntil finds the last bad reply that is part of an outage.
func measureUntil(replies []reply, began, ended time.Time, isBad func(reply) bool) (o outcome) {
	var bad []time.Time
	isolated := 0 // bad replies since the outage
	for _, r := range slices.SortedFunc(slices.Values(replies), func(x, y reply) int { return x.sent.Compare(y.sent) }) {
		if r.failed() {
			if o.errors == 0 {
				o.example = fmt.Sprintf("After %.1f s: %s", r.sent.Sub(began).Seconds(), r.from)
			}
			o.errors++
		}
		if !isBad(r) {
			continue
		}
		bad = append(bad, r.sent)
		isolated++
		if len(bad) >= outageReplies && r.sent.Sub(bad[len(bad)-outageReplies]) < time.Second {
			o.took = r.sent.Sub(began)
			o.never = ended.Sub(r.sent) < settledFor
			isolated = 0
		}
	}
	o.never = o.never || isolated > maxIsolated
	return o
}

// measureSpill returns whether east serves most requests of the last 10 s. With one of ten Pods ready, its share is 80 %.
func measureSpill(replies []reply, _, ended time.Time) outcome {
	last := slices.DeleteFunc(slices.Clone(replies), func(r reply) bool { return ended.Sub(r.sent) > 10*time.Second })
	percent := 100 * countReplies(last)["east"] / max(len(last), 1)
	return outcome{never: percent < 50, text: fmt.Sprintf("spills %d%%", percent)}
}

// shiftedAfter is when a partial fault must have moved all the traffic that it moves.
const shiftedAfter = 30 * time.Second

// measureErrorShare returns the share of errors from shiftedAfter on.
func measureErrorShare(replies []reply, began, ended time.Time) outcome {
	share := errorShare(sentBetween(replies, began.Add(shiftedAfter), ended))
	return outcome{share: share, text: fmt.Sprintf("%.1f%% fail", 100*share), example: timeline(replies, began)}
}

// ejectedAfter is when a cluster that fails all requests must have lost them.
const ejectedAfter = 5 * time.Second

// measureEastShare returns the share that east serves from ejectedAfter on.
func measureEastShare(replies []reply, began, ended time.Time) outcome {
	last := sentBetween(replies, began.Add(ejectedAfter), ended)
	share := float64(countReplies(last)["east"]) / float64(max(len(last), 1))
	return outcome{share: share, text: fmt.Sprintf("%.0f%% served", 100*share), example: timeline(replies, began)}
}

func errorShare(replies []reply) float64 {
	failed := 0
	for _, r := range replies {
		if r.failed() {
			failed++
		}
	}
	return float64(failed) / float64(max(len(replies), 1))
}

// timeline counts the replies in steps of 5 s since a time, and gives one of the last errors.
func timeline(replies []reply, began time.Time) string {
	const step = 5 * time.Second
	text, lastError := "Replies as west/east/errors, from", ""
	for from := began; slices.ContainsFunc(replies, func(r reply) bool { return !r.sent.Before(from) }); from = from.Add(step) {
		part := sentBetween(replies, from, from.Add(step))
		counts := countReplies(part)
		text += fmt.Sprintf(" %s: %d/%d/%d", from.Sub(began), counts["west"], counts["east"], len(part)-counts["west"]-counts["east"])
		if i := slices.IndexFunc(part, reply.failed); i >= 0 {
			lastError = ". A late " + part[i].from
		}
	}
	return text + lastError
}

// expectation is the target of a cell, and what the test asserts of it.
type expectation struct {
	target string
	// isGap marks a target that the product is known to miss.
	isGap bool
	// check is nil if nothing is asserted.
	check func(outcome) bool
}

var (
	noErrors    = expectation{target: "no errors", check: func(o outcome) bool { return o.errors == 0 }}
	spills      = expectation{target: "spills", check: func(o outcome) bool { return !o.never }}
	likeControl = expectation{target: "no more errors than the control", check: func(o outcome) bool { return o.errors <= o.controlErrors }}
	// fifthOfControl is for measureErrorShare.
	fifthOfControl = expectation{
		target: "a fifth of the control's errors",
		check:  func(o outcome) bool { return o.share <= o.controlShare/5 },
	}
	// notStarved is far below a fair share of a small standby, which is a quarter or more.
	notStarved = expectation{target: "5% served", check: func(o outcome) bool { return o.share >= 0.05 }}
	// isolatedErrors is a gap in noErrors, which must not grow into an outage.
	isolatedErrors = expectation{target: noErrors.target, isGap: true, check: func(o outcome) bool { return o.took == 0 }}
	// unsupported is a fault that the column is not meant to survive.
	unsupported = expectation{target: "none"}
)

// busyMachine is added to each bound. Two cores run four nodes.
const busyMachine = 10 * time.Second

// within is a time to recovery. It is asserted with a quarter more, plus busyMachine.
func within(seconds int) expectation {
	target := time.Duration(seconds) * time.Second
	return expectation{
		target: fmt.Sprint(seconds, " s"),
		check:  func(o outcome) bool { return !o.never && o.took <= target*5/4+busyMachine },
	}
}

func (e expectation) allows(o outcome) bool { return e.check == nil || e.check(o) }

func (e expectation) String() string { return e.target }

// cell is the result for one column and one kind of client.
type cell struct {
	column, client string
	want           expectation
	got            outcome
}

// matrixRow has a cell for each column and the control: for new connections, and then for keep-alive ones.
type matrixRow struct {
	name  string
	cells []cell
	note  string
}

type matrix []matrixRow

// String formats the matrix, followed by its known gaps and its notes.
func (m matrix) String() string {
	var text, gaps, notes strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "\nfault\tconnections")
	for _, column := range gameDayColumns {
		fmt.Fprint(w, "\t", column.name)
	}
	fmt.Fprint(w, "\tcontrol")
	for _, row := range m {
		for _, client := range clientKinds {
			fmt.Fprintf(w, "\n%s\t%s", row.name, client)
			for _, c := range row.cells {
				if c.client == client {
					fmt.Fprint(w, "\t", c.got, c.mark())
				}
			}
		}
		for _, c := range row.cells {
			if c.want.isGap && c.client == "new" {
				fmt.Fprintf(&gaps, "  %s, %s: the target is %s\n", row.name, c.column, c.want)
			}
		}
		if row.note != "" {
			fmt.Fprintf(&notes, "%s: %s\n", row.name, row.note)
		}
	}
	fmt.Fprintln(w)
	_ = w.Flush() // a strings.Builder does not fail
	return text.String() + "\n! fails the test    - not supported    * known gap:\n" + gaps.String() + "\n" + notes.String()
}

func (c cell) mark() string {
	switch {
	case !c.want.allows(c.got):
		return " !"
	case c.want.isGap:
		return " *"
	case c.want.check == nil:
		return " -"
	}
	return ""
}

const replyInterval = 200 * time.Millisecond

// parseReplies reads replies in which each character is a request: w and e for the clusters, x for an error. Five make a second.
func parseReplies(text string, began time.Time) (replies []reply) {
	results := map[rune]string{'w': "west", 'e': "east", 'x': "error: refused"}
	for i, r := range text {
		at := began.Add(time.Duration(i) * replyInterval)
		replies = append(replies, reply{at, at, results[r]})
	}
	return replies
}

func TestMeasure(t *testing.T) {
	healthy := strings.Repeat("e", 20)
	for _, tc := range []struct {
		replies string
		measure func([]reply, time.Time, time.Time) outcome
		want    string
		meets   expectation
		misses  expectation
	}{
		{"wwww" + healthy, measureErrors, "no errors", noErrors, expectation{}},
		{"wwxw" + healthy, measureErrors, "1 lost", within(1), noErrors},
		{"wxxw" + healthy, measureErrors, "2 lost", within(1), likeControl},
		{"wxxxxx" + healthy + "xx", measureErrors, "1.0 s", within(1), noErrors},
		{"xx" + healthy, measureErrors, "2 lost", isolatedErrors, noErrors},
		{"xxx" + healthy, measureErrors, "0.4 s", within(1), isolatedErrors},
		{strings.Repeat("x", 101) + healthy, measureErrors, "20.0 s", within(15), within(5)},
		{strings.Repeat("xe", 20), measureErrors, "never", unsupported, within(55)},
		{strings.Repeat("xeeee", 7) + healthy, measureErrors, "never", unsupported, within(5)},
		{"wwwwww" + healthy, measureMove, "moves in 1.0 s", within(2), expectation{}},
		{strings.Repeat("w", 30), measureMove, "stays", unsupported, within(2)},
		{strings.Repeat("weeee", 10), measureSpill, "spills 80%", spills, expectation{}},
		{strings.Repeat("w", 50), measureSpill, "spills 0%", unsupported, spills},
		{strings.Repeat("x", 150) + strings.Repeat("x"+healthy, 3), measureErrorShare, "4.8% fail", fifthOfControl, expectation{}},
		{strings.Repeat("e", 150) + strings.Repeat("xwwe", 10), measureErrorShare, "25.0% fail", unsupported, fifthOfControl},
		{strings.Repeat("x", 25) + strings.Repeat("xxxe", 10), measureEastShare, "25% served", notStarved, expectation{}},
		{strings.Repeat("e", 25) + strings.Repeat("x", 40), measureEastShare, "0% served", unsupported, notStarved},
	} {
		t.Run(tc.want, func(t *testing.T) {
			began := time.Now()
			replies := parseReplies(tc.replies, began)
			got := tc.measure(replies, began, began.Add(time.Duration(len(replies))*replyInterval))
			got.controlShare = 0.3
			require.Equal(t, tc.want, got.String())
			require.True(t, tc.meets.allows(got))
			if tc.misses.check != nil {
				require.False(t, tc.misses.allows(got))
			}
		})
	}
}
