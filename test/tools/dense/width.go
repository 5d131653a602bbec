package main

import (
	"go/scanner"
	"go/token"
	"strings"
	"unicode/utf8"
)

const (
	// maxColumns fits a review on a laptop without wrapping.
	maxColumns = 140
	tabColumns = 4
)

// findLongLines returns the numbers of the lines that are wider than maxColumns. A line with only a single string is exempt:
// a search would not find a message that is split, and a raw string cannot be wrapped.
func findLongLines(source []byte) (numbers []int) {
	contents := countTokens(source)
	for i, line := range strings.Split(string(source), "\n") {
		columns := utf8.RuneCountInString(line) + strings.Count(line, "\t")*(tabColumns-1)
		if columns > maxColumns && !contents[i+1].isSingleString() {
			numbers = append(numbers, i+1)
		}
	}
	return numbers
}

// lineContent counts the tokens of a line, without punctuation.
type lineContent struct{ strings, names, others int }

// isSingleString allows one name beside the string, because gofmt keeps a constant or a field on the line of its value.
func (c lineContent) isSingleString() bool { return c.strings == 1 && c.names <= 1 && c.others == 0 }

// countTokens returns the content of each line by its number. The source must be valid Go.
func countTokens(source []byte) map[int]lineContent {
	file := token.NewFileSet().AddFile("", -1, len(source))
	var tokens scanner.Scanner
	tokens.Init(file, source, nil, scanner.ScanComments)

	contents := map[int]lineContent{}
	for {
		position, kind, text := tokens.Scan()
		if kind == token.EOF {
			return contents
		}
		if kind.IsOperator() || kind.IsKeyword() {
			continue
		}

		first := file.Line(position)
		for line := first; line <= first+strings.Count(text, "\n"); line++ {
			content := contents[line]
			switch kind {
			case token.STRING:
				content.strings++
			case token.IDENT:
				content.names++
			default:
				content.others++
			}
			contents[line] = content
		}
	}
}
