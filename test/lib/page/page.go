// Package page reads the commands on a page of the manual, and compares their output with what the page shows. It runs nothing.
package page

import (
	"regexp"
	"strings"
)

// stepBlocks matches a block of commands, and the output that the page shows for it, if any.
var stepBlocks = regexp.MustCompile("(?ms)^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?")

// varyingColumn matches the first column of `kubectl events`, as in "2m5s" or "4s (x2 over 31s)", the elapsed time of `isthmus test`,
// and the indented count of `uniq -c`.
var varyingColumn = regexp.MustCompile(`^ *(\d+[hms])+ (\(x\d+ over \w+\) )?|^ +\d+ `)

// Step is a block of commands, and the output that the page shows for it.
type Step struct{ Script, Shown string }

// Steps returns the steps in the text of a page.
func Steps(text string) (steps []Step) {
	for _, blocks := range stepBlocks.FindAllStringSubmatch(text, -1) {
		steps = append(steps, Step{Script: strings.TrimSpace(blocks[1]), Shown: blocks[2]})
	}
	return steps
}

// MissingLines returns the lines that a page shows and an output lacks. A shown line may be a part of a real one, in whole words.
// The width of columns and a varyingColumn do not count, and "…" stands for any text within a line, or for omitted lines.
func MissingLines(out, shown string) (missing []string) {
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
