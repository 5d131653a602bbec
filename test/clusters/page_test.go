package clusters

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stepBlocks matches a block of commands, and the output that the page shows for it, if any.
var stepBlocks = regexp.MustCompile("(?ms)^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?")

// checkCommand matches a command that only looks at the clusters or sends requests, so that a reader may repeat it.
var checkCommand = regexp.MustCompile(
	`^(isthmus (status|list|explain|calls|failover check)|kubectl( --context \S+| -n \S+)* (get|describe|events|exec (curl|dnsutils) --))\s`)

// varyingColumn matches the first column of `kubectl events`, as in "2m5s" or "4s (x2 over 31s)", the elapsed time of `isthmus test`, and the
// indented count of `uniq -c`.
var varyingColumn = regexp.MustCompile(`^ *(\d+[hms])+ (\(x\d+ over \w+\) )?|^ +\d+ `)

// pageStep is a block of commands in the manual, and the output that the manual shows for it.
type pageStep struct{ script, shown string }

func pageSteps(text string) (steps []pageStep) {
	for _, blocks := range stepBlocks.FindAllStringSubmatch(text, -1) {
		steps = append(steps, pageStep{script: strings.TrimSpace(blocks[1]), shown: blocks[2]})
	}
	return steps
}

// readSection returns the text of a page between a heading and the next one.
func readSection(t *testing.T, page, heading string) string {
	_, section, found := strings.Cut(readSource(t, page), "\n"+heading+"\n")
	require.True(t, found, "no %q in %s", heading, page)
	section, _, _ = strings.Cut(section, "\n##")
	return section
}

// followSteps follows all steps in the text of a guide.
func followSteps(t *testing.T, text string, run func(script string) (string, error)) {
	steps := pageSteps(text)
	require.Greater(t, len(steps), 10)
	for _, step := range steps {
		step.follow(t, run)
	}
}

// follow runs a step, and looks for the lines that it shows. As the pages say, a check is repeated if its output differs. Any other step runs once.
//
// Every step must succeed. A command that is meant to fail ends in `|| echo "exit code $?"`, which makes its code part of the output.
func (s pageStep) follow(t *testing.T, run func(script string) (string, error)) {
	t.Log(s.script)
	if s.shown != "" && isCheck(s.script) {
		s.await(t, run)
	} else {
		s.attempt(t, run)
	}
}

// await repeats a step until it has the output that the page shows.
func (s pageStep) await(t *testing.T, run func(script string) (string, error)) {
	require.NotEmpty(t, s.shown, s.script)
	require.EventuallyWithT(t, func(t *assert.CollectT) { s.attempt(t, run) }, waitTimeout, time.Second)
}

func (s pageStep) attempt(t require.TestingT, run func(script string) (string, error)) {
	out, err := run(s.script)
	require.NoError(t, err, out)
	require.Empty(t, missingLines(out, s.shown), "the output was:\n%s", out)
}

// isCheck reports whether all commands of a script may be repeated.
func isCheck(script string) bool {
	for command := range strings.Lines(script) {
		if !checkCommand.MatchString(command) {
			return false
		}
	}
	return true
}

// missingLines returns the lines that a page shows and an output lacks. A shown line may be a part of a real one, in whole words.
// The width of columns and a varyingColumn do not count, and "…" stands for any text within a line, or for omitted lines.
func missingLines(out, shown string) (missing []string) {
	out = collapseSpaces(out)
	for line := range strings.Lines(shown) {
		line = collapseSpaces(varyingColumn.ReplaceAllString(line, ""))
		if line == "" || line == "…" {
			continue
		}
		pattern := strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*")
		if !regexp.MustCompile(`(^|\W)` + pattern + `(\W|$)`).MatchString(out) {
			missing = append(missing, line)
		}
	}
	return missing
}

// collapseSpaces leaves one space between the words of each line.
func collapseSpaces(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return strings.Join(lines, "\n")
}

func TestMissingLines(t *testing.T) {
	const out = "LAST SEEN   TYPE     REASON\n4s (x2 over 9s)   Normal   FailedOver   served by east\n     15 bad release\n"
	for name, tt := range map[string]struct {
		shown   string
		matches bool
	}{
		"narrower columns":   {"LAST SEEN TYPE REASON\n", true},
		"omitted lines":      {"…\n15 bad release\n…\n", true},
		"omitted words":      {"Normal … by east\n", true},
		"another age":        {"1m2s Normal FailedOver\n", true},
		"another reason":     {"4s Normal FailedBack\n", false},
		"a count of uniq":    {"      5 bad release\n", true},
		"another number":     {"5 bad release\n", false},
		"words of two lines": {"FailedOver … bad release\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.matches, len(missingLines(out, tt.shown)) == 0)
		})
	}
}
