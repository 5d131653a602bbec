package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// Load reads a file. Errors in it are returned as [Problems].
func Load(file string) (*Config, error) {
	text, err := Read(file)
	if err != nil {
		return nil, err
	}
	return Parse(file, text)
}

// Read returns a file's text, cut off where it is too long for [Parse].
func Read(file string) ([]byte, error) {
	f, err := os.Open(file)
	var text []byte
	if err == nil {
		defer f.Close()
		text, err = io.ReadAll(io.LimitReader(f, maxFile+1))
	}
	if err != nil {
		if path, ok := errors.AsType[*os.PathError](err); ok {
			err = path.Err
		}
		return nil, Problems{{File: file, Text: fmt.Sprintf("cannot be read: %v: give a file with -c", err)}}
	}
	return text, nil
}

// Parse reads the text of a file. Relative file names in it start at the file's
// directory. Errors are returned as [Problems].
func Parse(file string, text []byte) (*Config, error) {
	root, err := parseDocument(text)
	if err != nil {
		err.File = file
		return nil, Problems{*err}
	}
	d := &decoder{file: file, lines: map[string]int{}, broken: map[string]bool{}, secret: map[string]bool{}}
	c := defaults()
	c.file, c.lines = file, d.lines
	d.decode(root, reflect.ValueOf(c).Elem(), "")
	if root.Kind == yaml.MappingNode {
		d.validate(c)
	}
	for _, path := range d.switches {
		d.invalid(path, "want a quoted string, got true or false")
	}
	if len(d.problems) > 0 {
		slices.SortStableFunc(d.problems, func(a, b Problem) int { return a.Line - b.Line })
		return nil, d.problems
	}
	return c, nil
}

// parseDocument returns the root of the file's only YAML document.
func parseDocument(text []byte) (*yaml.Node, *Problem) {
	if len(text) > maxFile {
		return nil, &Problem{Text: fmt.Sprintf("is larger than %d bytes: give the watcher's own file", maxFile)}
	}
	if line, problem := suggest.NotUTF8(text); line > 0 {
		return nil, &Problem{Line: line, Text: problem}
	}
	var doc, second yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	err := decoder.Decode(&doc)
	if errors.Is(err, io.EOF) || err == nil && isNull(doc.Content[0]) {
		return nil, &Problem{Text: "is empty: give at least clusterset, cluster, source and tls"}
	}
	for err == nil && (second.IsZero() || isNull(second.Content[0])) { // files often end with "---"
		second = yaml.Node{}
		err = decoder.Decode(&second)
	}
	switch {
	case err == nil:
		return nil, &Problem{Line: second.Line, Text: "a second document begins here: give one"}
	case !errors.Is(err, io.EOF):
		return nil, new(SyntaxProblem("", text, err))
	}
	return doc.Content[0], nil
}

// SyntaxProblem locates an error of the YAML parser in a file's text.
func SyntaxProblem(file string, text []byte, err error) Problem {
	problem := parseYAMLError(err)
	for _, line := range []int{problem.Line, problem.Line - 1} { // the parser may notice it one line later
		if hint := suggest.Invisible(text, line); hint != "" && line > 0 {
			return Problem{File: file, Line: line, Text: hint}
		}
	}
	problem.File = file
	return *problem
}

var (
	yamlError = regexp.MustCompile(`^yaml: (?:line (\d+): )?(.*)`)
	// parserError matches the errors whose lines the library counts from 0.
	parserError = regexp.MustCompile("^(did not find expected (<|key|node content|'-' indicator|',' or)|found undefined tag handle|found duplicate|found incompatible)")
)

func parseYAMLError(err error) *Problem {
	m := yamlError.FindStringSubmatch(oneLine(err.Error()))
	if m == nil {
		return &Problem{Text: oneLine("not YAML: " + err.Error())}
	}
	line, _ := strconv.Atoi(m[1])
	if line == 0 || parserError.MatchString(m[2]) {
		line++
	}
	return &Problem{Line: line, Text: "not YAML: " + suggest.YAMLError(m[2])}
}

// Problem is one error in a file. Its text is one line.
type Problem struct {
	File string
	Line int // from 1; 0 for the whole file
	Text string
}

// Error is "file:line: text".
func (p Problem) Error() string {
	if p.Line == 0 {
		return p.File + ": " + p.Text
	}
	return fmt.Sprintf("%s:%d: %s", p.File, p.Line, p.Text)
}

// Problems are all errors of a file, in the order of its lines.
type Problems []Problem

// Error has one problem per line.
func (ps Problems) Error() string {
	lines := make([]string, len(ps))
	for i, p := range ps {
		lines[i] = p.Error()
	}
	return strings.Join(lines, "\n")
}

// Problem returns an error about a field that only shows when the configuration
// is used. The field is given by its path, as in "gossip.listen".
func (c *Config) Problem(path, format string, args ...any) error {
	return Problem{File: c.file, Line: c.lines[nearestPath(c.lines, path)], Text: oneLine(path + ": " + fmt.Sprintf(format, args...))}
}

// nearestPath returns the path of the innermost field in the file that is or
// contains the given one; "" if there is none.
func nearestPath(lines map[string]int, path string) string {
	for path != "" && lines[path] == 0 {
		path = parentPath(path)
	}
	return path
}

// parentPath returns the parent of a field or an item: a.b for a.b.c and a.b[1].
func parentPath(path string) string { return path[:max(strings.LastIndexAny(path, ".["), 0)] }

// oneLine removes line breaks that come from the file's text.
func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune("\n\r\u0085\u2028\u2029", r) {
			return ' '
		}
		return r
	}, s)
}
