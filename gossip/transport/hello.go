package transport

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip"
	"github.com/isthmus-dns/isthmus/gossip/transport/internal/duplicate"
)

// The hello, which the dialer sends first:
//
//	"isth" | version | kind | instance, 8 | len(from) | len(to) | from | to
//
// and the answer:
//
//	"isth" | version | code | len(name) | len(reason) | name | reason
//
// All lengths take one byte.
const (
	magic        = "isth" // no HTTP/2 preface ("PRI ") and no TLS record begins so
	helloVersion = 1

	maxName   = 127 // two DNS labels and a dot
	maxReason = 255
)

// kind is what a connection is for.
type kind byte

const (
	kindPackets  kind = 1
	kindStream   kind = 2
	kindIdentify kind = 3 // only requests the peer's name
)

func (k kind) String() string {
	switch k {
	case kindPackets:
		return "packets"
	case kindStream:
		return "stream"
	case kindIdentify:
		return "ask"
	}
	return fmt.Sprintf("kind %d", byte(k))
}

// code is the status of a helloReply.
type code byte

const (
	codeOK      code = 0
	codeRefused code = 1
	codeSelf    code = 2 // the dialer has dialed itself
)

var errHello = errors.New("hello is malformed")

// hello names the dialer, the member that it wants to reach, and the purpose of the connection.
type hello struct {
	kind     kind
	instance [8]byte // random per process, to detect a duplicate member name
	from     string
	to       string // "" when only an address is known
}

func (h hello) process() duplicate.Process {
	return duplicate.Process{Member: h.from, Instance: h.instance}
}

func (h hello) encode() []byte {
	b := append([]byte(magic), helloVersion, byte(h.kind))
	b = append(b, h.instance[:]...)
	b = append(b, byte(len(h.from)), byte(len(h.to)))
	b = append(b, h.from...)
	return append(b, h.to...)
}

// versionMismatch says which side to upgrade. A future hello version must keep supporting this one while watchers use
// it.
func versionMismatch(theirs byte) string {
	if theirs < helloVersion {
		return fmt.Sprintf("peer runs an older version (protocol %d, ours is %d): upgrade it", theirs, helloVersion)
	}
	return fmt.Sprintf("peer runs a newer version (protocol %d, ours is %d): upgrade this cluster", theirs, helloVersion)
}

// readHello reads the hello and not a byte more.
func readHello(r io.Reader) (hello, error) {
	var head [len(magic) + 2 + 8 + 2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return hello{}, err
	}
	if string(head[:4]) != magic {
		return hello{}, fmt.Errorf("%w: it does not begin with %q", errHello, magic)
	}
	if head[4] != helloVersion {
		return hello{}, fmt.Errorf("%w: %s", errHello, versionMismatch(head[4]))
	}
	h := hello{kind: kind(head[5]), instance: [8]byte(head[6:14])}
	if h.kind < kindPackets || h.kind > kindIdentify {
		return hello{}, fmt.Errorf("%w: unknown %s", errHello, h.kind)
	}
	from, to := int(head[14]), int(head[15])
	if from > maxName || to > maxName {
		return hello{}, fmt.Errorf("%w: name longer than %d bytes", errHello, maxName)
	}
	names := make([]byte, from+to)
	if _, err := io.ReadFull(r, names); err != nil {
		return hello{}, err
	}
	h.from, h.to = string(names[:from]), string(names[from:])
	if _, _, err := gossip.SplitName(h.from); err != nil {
		return hello{}, fmt.Errorf("%w: %w", errHello, err)
	}
	if h.to != "" {
		if _, _, err := gossip.SplitName(h.to); err != nil {
			return hello{}, fmt.Errorf("%w: %w", errHello, err)
		}
	}
	return h, nil
}

// helloReply is the response to a hello.
type helloReply struct {
	code   code
	name   string // the responding member
	reason string // why the connection is refused; with codeOK, a notice of package duplicate, which older versions ignore
}

func (a helloReply) encode() []byte {
	reason := a.reason[:min(len(a.reason), maxReason)]
	b := append([]byte(magic), helloVersion, byte(a.code), byte(len(a.name)), byte(len(reason)))
	b = append(b, a.name...)
	return append(b, reason...)
}

// readHelloReply reads the answer and not a byte more.
func readHelloReply(r io.Reader) (helloReply, error) {
	var head [len(magic) + 4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return helloReply{}, err
	}
	if string(head[:4]) != magic {
		return helloReply{}, fmt.Errorf("%w: answer does not begin with %q", errHello, magic)
	}
	name := int(head[6])
	if name > maxName {
		return helloReply{}, fmt.Errorf("%w: name longer than %d bytes", errHello, maxName)
	}
	text := make([]byte, name+int(head[7]))
	if _, err := io.ReadFull(r, text); err != nil {
		return helloReply{}, err
	}
	a := helloReply{code: code(head[5]), name: string(text[:name]), reason: strings.ToValidUTF8(string(text[name:]), "�")}
	if _, _, err := gossip.SplitName(a.name); err != nil {
		return helloReply{}, fmt.Errorf("%w: %w", errHello, err)
	}
	if head[4] != helloVersion && a.code == codeOK {
		return helloReply{}, fmt.Errorf("%w: answer: %s", errHello, versionMismatch(head[4]))
	}
	return a, nil
}
