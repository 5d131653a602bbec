package manifest

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"
)

// This file reads JSON into YAML nodes with line numbers, so that the rest of the package handles one format. The YAML parser
// can't do that, because it doesn't know all of JSON's escapes.

var errTruncated = errors.New("unexpected end of file inside an object: check that the file is complete")

// parseJSON returns the values before the first error, and the line at which it stopped. text begins at firstLine of its file.
func parseJSON(text []byte, firstLine int) (documents []*yaml.Node, lastLine int, _ error) {
	// The later steps judge duplicate keys and invalid text, as they do in YAML.
	decoder := jsontext.NewDecoder(bytes.NewReader(text), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	r := &jsonReader{text: text, line: firstLine, decoder: decoder}

	for {
		n, err := r.readValue(0)
		if errors.Is(err, io.EOF) {
			return documents, r.line, nil
		}
		if err != nil {
			return documents, r.line, err
		}
		documents = append(documents, n)
	}
}

// jsonReader is a JSON decoder that counts lines.
type jsonReader struct {
	text    []byte
	decoder *jsontext.Decoder
	offset  int // the end of the last token in text
	line    int // the line at offset
}

// readValue reads the next value. It returns io.EOF if the text ends between two documents.
func (r *jsonReader) readValue(depth int) (*yaml.Node, error) {
	token, err := r.readToken()
	switch {
	case err != nil:
		return nil, err
	case depth > 2*maxDepth: // maxDepth is enforced later; this protects the stack
		return nil, errors.New(tooDeepMessage)
	}

	if kind := token.Kind(); kind == '{' || kind == '[' {
		return r.readCollection(kind, depth)
	}
	return scalarNode(token, r.line), nil
}

// readCollection reads the rest of an object or an array. In the node of an object, keys and values alternate.
func (r *jsonReader) readCollection(opening jsontext.Kind, depth int) (*yaml.Node, error) {
	n := &yaml.Node{Kind: yaml.MappingNode, Tag: "!!map", Line: r.line}
	if opening == '[' {
		n.Kind, n.Tag = yaml.SequenceNode, "!!seq"
	}

	for !r.isAtClosingBracket() {
		child, err := r.readValue(depth + 1)
		if err != nil {
			return nil, err
		}
		n.Content = append(n.Content, child)
	}

	_, err := r.readToken() // the closing bracket
	return n, err
}

func (r *jsonReader) isAtClosingBracket() bool {
	next := r.decoder.PeekKind() // after an error, the next read returns it
	return next == '}' || next == ']'
}

func (r *jsonReader) readToken() (jsontext.Token, error) {
	token, err := r.decoder.ReadToken()
	end := int(r.decoder.InputOffset())
	r.line += bytes.Count(r.text[r.offset:end], []byte("\n"))
	r.offset = end

	if errors.Is(err, io.ErrUnexpectedEOF) {
		return token, errTruncated
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return token, syntax.Err // without its byte offset, because the caller names the line
	}
	return token, err
}

// scalarNode returns the node for a string, a number, a Boolean or null.
func scalarNode(token jsontext.Token, line int) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Line: line, Value: token.String()}
	switch token.Kind() {
	case '"':
		n.Tag, n.Style = "!!str", yaml.DoubleQuotedStyle
	case 'n':
		n.Tag = "!!null"
	case 't', 'f':
		n.Tag = "!!bool"
	default: // a number
		n.Tag = "!!int"
		if strings.ContainsAny(n.Value, ".eE") {
			n.Tag = "!!float"
		}
	}
	return n
}
