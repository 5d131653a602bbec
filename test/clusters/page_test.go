package clusters

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/isthmus-dns/isthmus/test/lib/page"
)

// checkCommand matches a command that only looks at the clusters or sends requests, so that a reader may repeat it.
var checkCommand = regexp.MustCompile(
	`^(isthmus (status|list|explain|calls|failover check)|` +
		`kubectl( --context \S+| -n \S+)* (get|describe|events|logs|exec (curl|dnsutils) --))\s`)

var yamlBlock = regexp.MustCompile("(?ms)^ *```yaml\n(.*?)^ *```\n")

// pageStep is a block of commands in the manual, and the output that the manual shows for it.
type pageStep struct{ script, shown string }

func pageSteps(text string) (steps []pageStep) {
	for _, step := range page.Steps(text) {
		steps = append(steps, pageStep{script: step.Script, shown: step.Shown})
	}
	return steps
}

// listedSteps is pageSteps for blocks that are indented in a numbered list.
func listedSteps(text string) []pageStep { return pageSteps(strings.ReplaceAll(text, "\n   ", "\n")) }

// readSection returns the text of a page between a heading and the next one.
func readSection(t *testing.T, file, heading string) string {
	_, section, found := strings.Cut(readSource(t, file), "\n"+heading+"\n")
	require.True(t, found, "no %q in %s", heading, file)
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
	require.Empty(t, page.MissingLines(out, s.shown), "the output was:\n%s", out)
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

// guide is a page of the manual whose steps a test follows.
type guide struct {
	t    *testing.T
	file string
	run  func(script string) (string, error)
}

// steps returns the steps under a heading. It checks their number, so that no new one goes untested.
func (g guide) steps(heading string, count int) []pageStep {
	steps := listedSteps(readSection(g.t, g.file, heading))
	require.Len(g.t, steps, count, heading)
	return steps
}

func (g guide) follow(steps ...pageStep) {
	for _, step := range steps {
		step.follow(g.t, g.run)
	}
}

func (g guide) followSection(heading string, count int) { g.follow(g.steps(heading, count)...) }

// do runs a command that the page describes in its prose.
func (g guide) do(script string) { g.follow(pageStep{script: script}) }

// await repeats a command until it prints a line.
func (g guide) await(script, line string) { pageStep{script: script, shown: line}.await(g.t, g.run) }

// saveYAML writes the first YAML block under a heading to a file in the reader's directory.
func (g guide) saveYAML(heading, name string) {
	block := yamlBlock.FindStringSubmatch(readSection(g.t, g.file, heading))
	require.NotNil(g.t, block, heading)
	g.do(fmt.Sprintf("cat >%s <<'END'\n%sEND", name, block[1]))
}
