package transport

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/isthmus-dns/isthmus/gossip"
)

// The hello is the first message on a gossip connection, after the TLS handshake. A certificate names only a cluster, so
// the hello adds the member names of both ends, "<watcher>.<cluster>", and the purpose of the connection. The dialer sends:
//
//	"isth" | version | kind | instance (8 bytes) | len(from) | len(to) | from | to
//
// The reply is:
//
//	"isth" | version | code | len(name) | len(reason) | name | reason
//
// The version, the kind, the code and each length take one byte.
const (
	magic        = "isth" // differs from the start of an HTTP/2 preface ("PRI ") and of a TLS record
	helloVersion = 1

	// The sizes of the fields before the texts.
	helloHeaderSize = len(magic) + 2 + 8 + 2
	replyHeaderSize = len(magic) + 2 + 2

	maxName   = 127 // two DNS labels and a dot
	maxReason = 255
)

// kind is what a connection is for.
type kind byte

const (
	kindPackets  kind = 1
	kindStream   kind = 2
	kindIdentify kind = 3 // identifies the member at an address, and ends after the reply to the hello
)

func (k kind) String() string {
	switch k {
	case kindPackets:
		return "packets"
	case kindStream:
		return "stream"
	case kindIdentify:
		return "ask" // users match this label of isthmus_transport_dials_total
	}
	return fmt.Sprintf("kind %d", byte(k))
}

// code is the status of a helloReply.
type code byte

// A dialer takes a code that it does not know for a refusal.
const (
	codeOK          code = 0
	codeRefused     code = 1
	codeSelf        code = 2 // the dialer has dialed itself
	codeCertificate code = 3 // the dialer's certificate does not allow its hello
)

var errHello = errors.New("hello is malformed")

// hello names the dialer, the member that it wants to reach, and the purpose of the connection.
type hello struct {
	kind     kind
	instance [8]byte // random per process, to detect a duplicate member name
	from     string
	to       string // "" when only an address is known
}

// process identifies the dialer.
func (h hello) process() Process {
	return Process{Member: h.from, Instance: h.instance}
}

func (h hello) encode() []byte {
	b := append([]byte(magic), helloVersion, byte(h.kind))
	b = append(b, h.instance[:]...)
	b = append(b, byte(len(h.from)), byte(len(h.to)))
	b = append(b, h.from...)
	return append(b, h.to...)
}

// readHello reads and validates a hello. It consumes no bytes after the hello.
func readHello(r io.Reader) (hello, error) {
	var header [helloHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return hello{}, err
	}
	version := header[4]
	h := hello{kind: kind(header[5]), instance: [8]byte(header[6:14])}
	fromLen, toLen := int(header[14]), int(header[15])

	switch {
	case string(header[:len(magic)]) != magic:
		return hello{}, fmt.Errorf("%w: it does not begin with %q", errHello, magic)
	case version != helloVersion:
		return hello{}, fmt.Errorf("%w: %s", errHello, versionMismatch(version))
	case h.kind < kindPackets || h.kind > kindIdentify:
		return hello{}, fmt.Errorf("%w: unknown %s", errHello, h.kind)
	case fromLen > maxName || toLen > maxName:
		return hello{}, fmt.Errorf("%w: name longer than %d bytes", errHello, maxName)
	}

	names := make([]byte, fromLen+toLen)
	if _, err := io.ReadFull(r, names); err != nil {
		return hello{}, err
	}
	h.from = string(names[:fromLen])
	h.to = string(names[fromLen:])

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
	code code
	name string // the responding member

	// reason says why the connection is refused. With codeOK it is empty, or warns the dialer that another process uses
	// its member name (see DuplicateDetector).
	reason string
}

// refusesCertificate reports whether a reply refuses the dialer's certificate. 4da71871 says so only in the reason, and needs the
// word "certificate" in ours.
func (r helloReply) refusesCertificate() bool {
	return r.code == codeCertificate || (r.code == codeRefused && strings.Contains(r.reason, "certificate"))
}

func (r helloReply) encode() []byte {
	reason := r.reason[:min(len(r.reason), maxReason)]
	b := append([]byte(magic), helloVersion, byte(r.code), byte(len(r.name)), byte(len(reason)))
	b = append(b, r.name...)
	return append(b, reason...)
}

// readHelloReply reads and validates a reply. It consumes no bytes after the reply.
func readHelloReply(r io.Reader) (helloReply, error) {
	var header [replyHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return helloReply{}, err
	}
	version := header[4]
	reply := helloReply{code: code(header[5])}
	nameLen, reasonLen := int(header[6]), int(header[7])

	if string(header[:len(magic)]) != magic {
		return helloReply{}, fmt.Errorf("%w: answer does not begin with %q", errHello, magic)
	}
	if nameLen > maxName {
		return helloReply{}, fmt.Errorf("%w: name longer than %d bytes", errHello, maxName)
	}

	texts := make([]byte, nameLen+reasonLen)
	if _, err := io.ReadFull(r, texts); err != nil {
		return helloReply{}, err
	}
	reply.name = string(texts[:nameLen])
	reply.reason = strings.ToValidUTF8(string(texts[nameLen:]), "�")

	if _, _, err := gossip.SplitName(reply.name); err != nil {
		return helloReply{}, fmt.Errorf("%w: %w", errHello, err)
	}
	// A refusal is accepted in any version, so that its reason reaches the operator.
	if version != helloVersion && reply.code == codeOK {
		return helloReply{}, fmt.Errorf("%w: answer: %s", errHello, versionMismatch(version))
	}
	return reply, nil
}

// versionMismatch returns a text that says which side to upgrade. A future release must keep supporting this version of
// the hello while peers use it.
func versionMismatch(theirs byte) string {
	if theirs < helloVersion {
		return fmt.Sprintf("peer runs an older version (protocol %d, ours is %d): upgrade it", theirs, helloVersion)
	}
	return fmt.Sprintf("peer runs a newer version (protocol %d, ours is %d): upgrade this cluster", theirs, helloVersion)
}
