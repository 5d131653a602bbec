package isthmus

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/isthmus-dns/isthmus/internal/publish"
)

// With the property `published [ZONEFILE]`, a stanza is a public name server for the host names of Ingresses and the
// like. This file completes the parsing of such a stanza, and published.go serves it.

// maxZoneFile limits a zone file's bytes. It is ample for the 10,000 records that a zone may have.
const maxZoneFile = 4 << 20

// finishPublished validates a stanza with `published`, and reads its zone file. seen has the stanza's properties.
func (s *stanza) finishPublished(seen map[string]bool) error {
	for _, name := range []string{"fallthrough", "mcs", "ttl", "locality"} {
		if seen[name] {
			return fmt.Errorf("%s has no effect with published, whose zones are set by publish in watcher.yaml: remove it", name)
		}
	}

	s.link.isPublished = true

	// Other stanzas replace the root zone by the default zone. Here it stays, and stands for all published zones.
	s.origins = s.writtenOrigins
	if s.zoneFile == "" {
		return nil
	}

	if len(s.origins) != 1 || s.origins[0] == "." {
		return errors.New("published with a zone file needs exactly one zone: name it in the server block")
	}
	return s.readZoneFile()
}

// readZoneFile reads the static records of the stanza's only zone.
func (s *stanza) readZoneFile() error {
	f, err := os.Open(s.zoneFile)
	if err != nil {
		return fmt.Errorf("published: %w: specify a readable zone file", err)
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, maxZoneFile+1))
	if err != nil {
		return fmt.Errorf("published: %s: %w", s.zoneFile, err)
	}
	if len(text) > maxZoneFile {
		return fmt.Errorf("published: %s: is larger than %d MiB", s.zoneFile, maxZoneFile>>20)
	}

	s.records, err = publish.ParseRecords(strings.TrimSuffix(s.origins[0], "."), string(text))
	if err != nil {
		return fmt.Errorf("published: %s: %w", s.zoneFile, err)
	}
	return nil
}
