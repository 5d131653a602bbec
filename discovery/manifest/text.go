package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sort"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/isthmus-dns/isthmus/discovery/suggest"
)

// maxSearch is how large a text may be that is parsed some 15 times to find the line of an error.
const maxSearch = 256 << 10

// part is the text of a file from one "---" line to the next. Each is parsed separately, so that an error in one does not affect the
// others.
type part struct {
	text       []byte
	lineOffset int // lines
}

// splitParts returns the parts of a file. It removes the byte order marks that Windows editors write, also inside concatenated files.
func splitParts(data []byte) (out []part) {
	mark := []byte("\ufeff")
	data = bytes.ReplaceAll(bytes.TrimPrefix(data, mark), append([]byte("\n"), mark...), []byte("\n"))
	for before, from := 0, 0; ; {
		next := bytes.Index(data[from:], []byte("\n---"))
		if next < 0 {
			return append(out, part{data, before})
		}
		next += from + 1
		last := data[bytes.LastIndexByte(data[:next-1], '\n')+1 : next]
		if from = next; bytes.HasPrefix(last, []byte("%")) || next+3 < len(data) && !bytes.ContainsRune([]byte(" \t\r\n"), rune(data[next+3])) {
			continue // a directive belongs to what follows
		}
		out = append(out, part{data[:next:next], before})
		before += bytes.Count(data[:next], []byte("\n"))
		data, from = data[next:], 0
	}
}

// documents returns the documents before the first error. Their lines are those of the file. So is that of the error, or 0.
func (p part) documents(isJSON bool) (out []*yaml.Node, line int, err error) {
	if line, problem := suggest.NotUTF8(p.text); line > 0 {
		return nil, p.lineOffset + line, errors.New(problem)
	}
	if text := bytes.TrimSpace(bytes.TrimPrefix(p.text, []byte("---"))); bytes.HasPrefix(text, []byte("{")) {
		start := bytes.IndexByte(p.text, '{')
		values := jsonReader{text: p.text[start:], line: p.lineOffset + 1 + bytes.Count(p.text[:start], []byte("\n"))}
		if out, err = values.documents(); err == nil || isJSON || len(out) > 0 {
			return out, values.line, err
		}
	}
	if out, err = yamlDocuments(p.text); err != nil {
		var text string
		if line, text = yamlError(err.Error()); len(p.text) <= maxSearch {
			line = errorLine(p.text, err)
		}
		line, err = line+p.lineOffset, errors.New(suggest.YAMLError(text))
	}
	for _, n := range out {
		shiftLines(n, p.lineOffset)
	}
	return out, line, err
}

func yamlDocuments(text []byte) (out []*yaml.Node, err error) {
	for dec := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var n yaml.Node
		if err := dec.Decode(&n); errors.Is(err, io.EOF) {
			return out, nil
		} else if err != nil {
			return out, err
		}
		out = append(out, n.Content[0])
	}
}

func shiftLines(n *yaml.Node, lines int) {
	n.Line += lines
	for _, c := range n.Content {
		shiftLines(c, lines)
	}
}

var yamlPrefix = regexp.MustCompile(`^(?:yaml: )?(?:line (\d+): )?`)

// yamlError takes the line out of an error of the YAML parser.
func yamlError(text string) (line int, rest string) {
	prefix := yamlPrefix.FindStringSubmatch(text)
	line, _ = strconv.Atoi(prefix[1])
	return line, text[len(prefix[0]):]
}

// errorLine finds the line of a YAML error: the last line of the shortest prefix with this error. The parser reports the start of the
// block, which may be far above.
func errorLine(text []byte, err error) int {
	lines := bytes.SplitAfter(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	return 1 + sort.Search(len(lines)-1, func(i int) bool {
		_, again := yamlDocuments(bytes.Join(lines[:i+1], nil))
		return again != nil && again.Error() == err.Error()
	})
}

// jsonReader reads JSON into the nodes of the YAML parser, which doesn't know all of its escapes.
type jsonReader struct {
	text   []byte
	line   int // where the decoder is
	offset int // the same in bytes
	*json.Decoder
}

// documents returns the values before the first error.
func (j *jsonReader) documents() (out []*yaml.Node, err error) {
	j.Decoder = json.NewDecoder(bytes.NewReader(j.text))
	j.UseNumber()
	for {
		n, err := j.node(0)
		if errors.Is(err, io.EOF) {
			return out, nil
		} else if err != nil {
			return out, err
		}
		out = append(out, n)
	}
}

var errTruncated = errors.New("unexpected end of file inside an object: check that the file is complete")

// next returns the next token and counts lines.
func (j *jsonReader) next() (json.Token, error) {
	token, err := j.Token()
	end := int(j.InputOffset())
	j.line += bytes.Count(j.text[j.offset:end], []byte("\n"))
	j.offset = end
	return token, err
}

func (j *jsonReader) node(depth int) (*yaml.Node, error) {
	token, err := j.next()
	switch {
	case errors.Is(err, io.EOF) && depth > 0:
		return nil, errTruncated
	case err != nil:
		return nil, err
	case depth > 2*maxDepth: // maxDepth is enforced later; this protects the stack
		return nil, errors.New(tooDeepMessage)
	}
	n := &yaml.Node{Kind: yaml.ScalarNode, Line: j.line, Value: fmt.Sprint(token)}
	switch token := token.(type) {
	case json.Delim:
		n.Kind, n.Tag, n.Value = yaml.MappingNode, "!!map", ""
		if token == '[' {
			n.Kind, n.Tag = yaml.SequenceNode, "!!seq"
		}
		for j.More() {
			child, err := j.node(depth + 1)
			if err != nil {
				return nil, err
			}
			n.Content = append(n.Content, child)
		}
		if _, err = j.next(); errors.Is(err, io.EOF) {
			err = errTruncated
		}
	case string:
		n.Tag, n.Style = "!!str", yaml.DoubleQuotedStyle
	case nil:
		n.Tag, n.Value = "!!null", "null"
	case bool:
		n.Tag = "!!bool"
	default:
		if n.Tag = "!!int"; strings.ContainsAny(n.Value, ".eE") {
			n.Tag = "!!float"
		}
	}
	return n, err
}
